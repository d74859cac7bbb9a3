"""Template context for a restore's detail page."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

from django.urls import reverse

from dashboard.pages.common.backup_helpers import display_toolset
from dashboard.pages.common.local_times import localize_timestamps
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.restore.selected_tables import SelectedObjects, new_table_name
from dashboard.pages.restore.source import SourceDisplay, describe_restored_scope
from jobs.drill.summary import describe_comparison
from jobs.kinds import REFRESH
from jobs.models import BackupJob, RestoreJob, WritingRow
from jobs.pitr.servers import recorded_server
from jobs.repair.keys.truncations import GOING_BACK, first_undone_point
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.fingerprint import parse_fingerprint
from pgbr.postgres.restore.flags import PARALLEL_FORMATS, RestoreFlags
from pgbr.util.text import uuid_or_none


def restore_context(restore: RestoreJob) -> dict[str, Any]:
    row = restore.stored_backup or restore.upload  # None if it is gone or was a file on the command line.
    source = SourceDisplay(row) if row is not None else None
    words, line = describe_restore_options(restore, source)
    context: dict[str, Any] = {"restore": restore, "source": source, "words": words, "command": line}
    recovery = context["recovery"] = describe_recovery(restore)
    if restore.is_drill:
        place = "database on an existing server" if restore.target_name else "instance"
        return context | {"mode": f"drill in a temporary {place}", "compared": describe_comparison(restore)}
    if restore.kind is REFRESH:  # The restore form would leave out the schedule's SQL.
        context["schedule_form"] = _schedule_form_url(restore)
    elif recovery and recovery["server"]:
        context["like"] = f"{reverse('pitr-recover', args=[recovery['server'].pk])}?like="
        had_tables = restore.recovery_record.replaced_tables != []
        context["has_later_rows"] = had_tables and first_undone_point(restore) is not None
    elif source and restore.kind.writes:
        context["like"] = f"{source.restore}?like="
    # The guide has other ways to take a database back to its own earlier state.
    is_own_backup = restore.backup is not None and restore.backup.database_id == restore.database_id
    is_own_state = is_own_backup or restore.recovery_record.source_database == restore.target_name
    context["has_next_way"] = is_own_state and restore.mode in GOING_BACK and restore.kind is not REFRESH
    if table := new_table_name(restore.flags):
        context |= {"new_table": table, "mode": "create a new table; the original table is not changed"}
    manifest = restore.backup.manifest_dict if restore.backup else {}
    fingerprint = parse_fingerprint(manifest.get("fingerprint"))
    row_counts = fingerprint.rows if fingerprint else {}
    return context | {"selected": SelectedObjects.from_flags(restore.flags, row_counts)}


def _schedule_form_url(refresh: RestoreJob) -> str:
    """Return the URL that edits a refresh's schedule, or "" if that no longer refreshes the target."""
    pk = uuid_or_none(refresh.flags.get("schedule_id")) if isinstance(refresh.flags, dict) else None
    if pk is None or refresh.database is None or not refresh.database.refreshed_by.filter(pk=pk).exists():
        return ""
    return reverse("admin:schedules_schedule_edit", args=[pk])


def describe_recovery(restore: RestoreJob) -> dict[str, Any] | None:
    """Return the details of a point-in-time recovery, or None for another restore."""
    if not restore.kind.pitr:
        return None
    record = restore.recovery_record
    source = localize_timestamps(restore.source_name)
    return {"source": source, "server": recorded_server(record), "last_commit": record.last_commit_at}


def describe_restore_options(restore: RestoreJob, source: SourceDisplay | None) -> tuple[str, str]:
    """Return the restore's options as a description and as a pg_restore command line.

    The command contains no secrets, because connection settings are passed in the environment.
    """
    if restore.kind is REFRESH:
        return "the backup, changed by the schedule's SQL if it has any", ""
    try:
        flags = RestoreFlags.from_dict(restore.flags)
    except InvalidFlags as error:
        return with_labels(f"Invalid options: {error}"), ""
    words = flags.describe() or (
        "the whole database" if restore.kind.pitr else _describe_full_restore(source)
    )
    # An in-place table restore is not a single pg_restore command. With --clean it may fall back to one.
    fell_back = flags.clean and not restore.kept_name
    in_place = restore.uses_undo_tables and flags.restores_tables_in_place and not fell_back
    if in_place or source is None or source.format not in ("custom", "tar", "directory"):
        return words, ""
    return words, format_restore_command(restore, flags, source.format)


def _describe_full_restore(source: SourceDisplay | None) -> str:
    """Describe what a restore without options brings back, based on its backup's scope.

    The scope of an upload or a deleted backup is not known, so they get a generic description.
    """
    if source is not None and isinstance(source.row, BackupJob):
        return describe_restored_scope(source.row.scope)
    return "the contents of the dump"


def format_restore_command(restore: WritingRow, flags: RestoreFlags, format: str) -> str:
    """Return the pg_restore command line, without the details that are known only at run time."""
    flags = flags.for_mode(restore.mode)
    single = flags.in_one_transaction(restore.mode)
    try:
        argv = flags.argv(
            display_toolset(""),
            source=Path("dump"),
            format=format,
            dbname=restore.target_name,
            list_file=Path("chosen.list") if flags.selects else None,
            jobs=1 if single or format not in PARALLEL_FORMATS else max(flags.jobs, 1),
            single_transaction=single,
        )
    except InvalidFlags, ValueError:
        return ""
    # The job always passes a connection string. Only a name that libpq would parse as one needs that.
    name = restore.target_name
    if "=" not in name and not name.startswith(("postgres://", "postgresql://")):
        argv = [f"--dbname={name}" if part.startswith("--dbname=") else part for part in argv]
    return shlex.join(argv)
