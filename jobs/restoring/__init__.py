"""The public API for checking, enqueuing and undoing restores, migrations and drills."""

from jobs.restoring.checking import Check, check_migration, check_restore, contents_of, suggested_mode
from jobs.restoring.drills import enqueue_drill, order_drill, rerun_drill, under_way, unprovable
from jobs.restoring.keeping import drop_kept, forget, kept, redo, undo
from jobs.restoring.migrations import MigrationOrder, enqueue_migration, rerun_migration
from jobs.restoring.orders import RestoreOrder, enqueue_restore, rerun_restore

__all__ = [
    "Check",
    "MigrationOrder",
    "RestoreOrder",
    "check_migration",
    "check_restore",
    "contents_of",
    "drop_kept",
    "enqueue_drill",
    "enqueue_migration",
    "enqueue_restore",
    "forget",
    "kept",
    "order_drill",
    "redo",
    "rerun_drill",
    "rerun_migration",
    "rerun_restore",
    "suggested_mode",
    "under_way",
    "undo",
    "unprovable",
]
