"""The public Python API for databases and jobs. See docs/python-api.md.

Enqueueing runs in the caller's transaction, so a request that is rolled back enqueues nothing.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from django.contrib.auth.models import User

from jobs.access.audit import record_action
from jobs.access.roles import is_backup_only, is_database_limited, visible_to
from jobs.catalog.storages import usable_storages
from jobs.connections.conninfo import set_connection
from jobs.databases.lookup import find_database
from jobs.errors import Forbidden, NotFound, ServiceError
from jobs.models import Database, Storage
from jobs.queue.enqueue import enqueue, enqueue_many

# These names need hundreds of modules that most commands never use, so each is imported on first use.
_DEFERRED = {
    "backup_at_once": "jobs.backup.enqueue",
    "enqueue_backup": "jobs.backup.enqueue",
    "plan_backup": "jobs.backup.enqueue",
    "check_connection": "jobs.databases.registration",
    "register": "jobs.databases.registration",
    "enqueue_drill": "jobs.drill.enqueue",
    "cancel_job": "jobs.history.cancel",
    "find_job": "jobs.history.listing",
    "rerun_job": "jobs.history.rerun",
    "check_migration": "jobs.migrate.check",
    "MigrationOrder": "jobs.migrate.enqueue",
    "enqueue_migration": "jobs.migrate.enqueue",
    "check_restore": "jobs.restore.check",
    "RestoreOrder": "jobs.restore.enqueue",
    "enqueue_restore": "jobs.restore.enqueue",
    "drop_previous": "jobs.undo.operations",
    "redo": "jobs.undo.operations",
    "undo": "jobs.undo.operations",
}

if TYPE_CHECKING:
    from jobs.backup.enqueue import backup_at_once, enqueue_backup, plan_backup
    from jobs.databases.registration import check_connection, register
    from jobs.drill.enqueue import enqueue_drill
    from jobs.history.cancel import cancel_job
    from jobs.history.listing import find_job
    from jobs.history.rerun import rerun_job
    from jobs.migrate.check import check_migration
    from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
    from jobs.restore.check import check_restore
    from jobs.restore.enqueue import RestoreOrder, enqueue_restore
    from jobs.undo.operations import drop_previous, redo, undo
else:

    def __getattr__(name: str) -> object:
        if name not in _DEFERRED:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_DEFERRED[name]), name)

    def __dir__() -> list[str]:
        return [*globals(), *_DEFERRED]


__all__ = [
    "Forbidden",
    "MigrationOrder",
    "NotFound",
    "RestoreOrder",
    "ServiceError",
    "backup_at_once",
    "cancel_job",
    "check_connection",
    "check_migration",
    "check_restore",
    "drop_previous",
    "enqueue",
    "enqueue_backup",
    "enqueue_drill",
    "enqueue_many",
    "enqueue_migration",
    "enqueue_restore",
    "find_database",
    "find_job",
    "find_storage",
    "plan_backup",
    "record_action",
    "redo",
    "register",
    "rerun_job",
    "set_connection",
    "undo",
    "visible_to",
]


def find_storage(database: Database, name: str, *, by: User | None = None) -> Storage:
    """Return the storage called `name` that can hold this database's backups.

    Prefer a storage that belongs to the database's owner. Raise `NotFound` if there is none. Its message
    lists the storages, unless `by` acts through a token that cannot see them.
    """
    usable = usable_storages(database.user).order_by("user_id")
    found = usable.filter(name=name).first()
    if found is None:
        if by is not None and (is_backup_only(by) or is_database_limited(by)):
            raise NotFound(f"There is no storage named {name!r}.")
        known = ", ".join(usable.values_list("name", flat=True)[:10]) or "none"
        raise NotFound(f"There is no storage named {name!r}. Available: {known}.")
    return found
