"""Template context for a backup's detail page, including its copies."""

from __future__ import annotations

import shlex
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any

from django.conf import settings
from django.utils import timezone
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from dashboard.pages.common.backup_helpers import can_download, display_toolset, note_lost_files
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.restore.source import SourceDisplay
from jobs.backup.notes import password_note, standby_note
from jobs.backup.parallelism import would_benefit
from jobs.catalog import deletion, trash
from jobs.catalog.backup_queries import good_backups
from jobs.catalog.copies import good_copies
from jobs.catalog.download import decryption_command, download_filename
from jobs.catalog.encryption import needs_private_key, source_recipients
from jobs.catalog.offsite import backups_without_offsite_copy
from jobs.catalog.open_alerts import OpenAlerts
from jobs.connections.conninfo import server_facts
from jobs.drill.enqueue import drill_blocker, unfinished_drill
from jobs.kinds import DRILL
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, RestoreJob
from jobs.models.history import BASE_BACKUPS, DrillOutcome
from jobs.models.queue import IN_QUEUE
from jobs.models.scope_queries import covers, preferred
from jobs.models.storage import CopyState
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import AUTO_JOBS, DumpFlags
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dump.older_backups import possibly_empty_parents
from pgbr.postgres.dump.scope import Coverage
from pgbr.storage.object_names import ENCRYPTED_SUFFIX

TRANSIENT_STATES = ("pending", "writing", "deleting")  # Copy states that change without user action.
BASE_BACKUP_DESCRIPTION = "A copy of all the server's files, as a tar archive compressed with zstd"


def backup_context(backup: BackupJob) -> dict[str, Any]:
    note_lost_files([backup])
    words, command = describe_backup_options(backup)
    shown = describe_copies(backup)
    manifest = backup.manifest if isinstance(backup.manifest, dict) else {}
    warnings = backups_without_offsite_copy([backup.pk])
    drills = RestoreJob.objects.filter(backup=backup, kind=DRILL).exclude(proof=None).defer("log")
    return {
        "backup": backup,
        "open_alert": OpenAlerts().of(backup),
        "words": words,
        "file_type": _file_type(backup),
        "command": command,
        "suggests_parallel": would_benefit(backup.manifest),
        "empty_parents": MissingRows(parents=possibly_empty_parents(manifest)).warnings(),
        "password_note": password_note(manifest),
        "standby_note": standby_note(manifest),
        "copies": shown,
        "offsite_warning": None if backup.is_base_backup else warnings.get(backup.pk),
        "recipients": source_recipients(backup),
        "encrypted": has_encrypted_file(backup),
        "decrypt_command": _decrypt_command(backup),
        "needs_key": needs_private_key(backup),
        "can_download": can_download(backup),
        "can_browse": SourceDisplay(backup).has_contents,
        "can_delete": not deletion_blockers(backup),
        "has_trash": settings.TRASH_DAYS > 0,
        "deletion_time": trash.deletion_time(backup),
        "newest_good": _fallback_backup(backup),
        "copies_changing": any(
            each.status in TRANSIENT_STATES or each.again or each.copy.verify_wanted for each in shown
        ),
        "can_verify": backup.trashed_at is None and any(each.status == "good" for each in shown),
        "drill": drills.order_by("-created_at").first(),
        "proof": drill_result_badge(backup),
        "unfinished_drill": unfinished_drill(backup),
        "drill_blocker": drill_blocker(backup),
    }


def has_encrypted_file(backup: BackupJob) -> bool:
    """Return whether the backup's file is encrypted, without loading its manifest, which lists defer."""
    return (backup.storage_key or "").endswith(ENCRYPTED_SUFFIX)


def _decrypt_command(backup: BackupJob) -> str:
    """Return the command that decrypts the backup's download, or "" if none is needed."""
    found = good_copies(backup) if has_encrypted_file(backup) else []
    return decryption_command(download_filename(backup, found[0])) if found else ""


def _file_type(backup: BackupJob) -> str:
    """Return the kind of file that the backup's format produces, or "" if its options are invalid."""
    try:
        return "SQL script" if DumpFlags.from_dict(backup.flags).format == "plain" else "pg_dump archive"
    except InvalidFlags:
        return ""


def drill_result_badge(backup: BackupJob) -> SafeString | str:
    """Return the drill result as a badge. A passed drill counts only while a good copy exists."""
    if backup.proof in (DrillOutcome.PASSED, DrillOutcome.WITH_GAPS) and not can_download(backup):
        return formats.status("warning", f"{formats.DRILL_BADGES[str(backup.proof)][1]}, but no valid copy")
    return formats.proof(backup.proof)


def deletion_blockers(backup: BackupJob) -> list[str]:
    """Return a message if the backup cannot be deleted because it is unfinished, pinned or still needed."""
    if QueuedJob.objects.filter(pk=backup.pk, status__in=IN_QUEUE).exists():
        return [f"{backup_label(backup)} has not finished. Cancel it first."]
    if blocker := deletion.recovery_blocker(backup):
        return [blocker]
    return [f"{backup_label(backup)} is pinned. Unpin it first."] if backup.pinned else []


def describe_losses(backup: BackupJob) -> list[str]:
    """Return sentences that describe what is lost if the backup is deleted."""
    stored = [copy for copy in backup.copies.all() if copy.state != "failed"]
    if not stored:
        return [f"{backup_label(backup)}, {backup.status}: its log. It has no stored files."]
    storages = ", ".join(copy.storage.name for copy in stored)
    lines = [f"{backup_label(backup)}, {formats.size(backup.size)} in {storages}, with its log."]
    if is_last_good(backup):
        lines.append(f"This is the last successful backup of {backup.database_name}. None will remain.")
    elif is_last_good(backup, Coverage.FULL):
        lines.append(
            f"This is the last full backup of {backup.database_name}. Only partial backups will remain."
        )
    elif is_last_good(backup, Coverage.SOME_DATA):
        lines.append(f"This is the last backup of {backup.database_name} that contains data.")
    return lines


def is_last_good(backup: BackupJob, coverage: Coverage = Coverage.NO_DATA) -> bool:
    """Return whether the backup is its database's only successful one with at least `coverage`.

    Coverage is how much of the database a backup holds: no data, some data or everything.
    """
    mine = BackupJob.objects.filter(user_id=backup.user_id, database_name=backup.database_name)
    good = good_backups(mine).filter(covers(coverage), ~BASE_BACKUPS)
    return good.filter(pk=backup.pk).exists() and not good.exclude(pk=backup.pk).exists()


def _fallback_backup(backup: BackupJob) -> BackupJob | None:
    """Return the successful backup to suggest instead of a failed or cancelled one, if any."""
    if backup.status not in ("failed", "cancelled") or backup.database_id is None:
        return None
    good = good_backups(BackupJob.objects.filter(user_id=backup.user_id, database_id=backup.database_id))
    return preferred(good.defer("log", "manifest"))


def backup_label(backup: BackupJob) -> str:
    moment = backup.started_at or backup.created_at
    scope = "" if backup.scope.is_full else f" ({backup.scope.label})"
    return f"{backup.database_name} from {formats.exact(moment)}{scope}"


def describe_backup_options(backup: BackupJob) -> tuple[str, str]:
    """Return the backup's options as a description and as a pg_dump command line."""
    if backup.is_base_backup:
        return BASE_BACKUP_DESCRIPTION, str((backup.manifest or {}).get("command", ""))
    try:
        flags = DumpFlags.from_dict(backup.flags)
    except InvalidFlags as error:
        return with_labels(f"Invalid options: {error}", "backup"), ""
    manifest = backup.manifest if isinstance(backup.manifest, dict) else {}
    version = str(manifest.get("client_version") or expected_version(backup.database))
    # The codec that was used depends on the build of pg_dump, not only on its version.
    used = replace(flags, compress=str(manifest.get("compression") or flags.compress))
    match manifest:
        case {"flags": dict(recorded)} if flags.jobs == AUTO_JOBS:
            chosen = recorded.get("jobs")
            used = replace(used, jobs=chosen if isinstance(chosen, int) else 1)
    try:
        return flags.describe(), format_dump_command(used, version)
    except InvalidFlags:
        return flags.describe(), ""


def expected_version(database: Database | None) -> str:
    """Return the pg_dump version a backup will use: the server's last seen version, or "" if unknown."""
    return str(server_facts(database).get("version", "")) if database is not None else ""


def format_dump_command(flags: DumpFlags, version: str) -> str:
    """Return the pg_dump command line for these flags and this pg_dump version, for display.

    It contains no secrets, because connection settings are passed in the environment. Raise InvalidFlags if
    the flags are not valid for that version.
    """
    directory = Path("dump") if flags.format == "directory" else None
    return shlex.join(flags.argv(display_toolset(version), directory))


@dataclass(frozen=True)
class CopyDisplay:
    """The status of one stored copy of a backup, as shown on the backup's page.

    `status` sets the badge's color and `word` is its text. `since` is when the copy started waiting, and
    `again` is the time of the next attempt to copy or delete it.
    """

    copy: BackupCopy
    status: str
    word: str
    since: datetime | None = None
    again: datetime | None = None
    can_retry: bool = False


def describe_copies(backup: BackupJob) -> list[CopyDisplay]:
    return [describe_copy(backup, copy) for copy in backup.copies.all()]


def describe_copy(backup: BackupJob, copy: BackupCopy) -> CopyDisplay:
    again = copy.next_attempt_at
    if copy.storage.lost_at:
        return CopyDisplay(copy, "failed", "storage declared lost")
    if copy.state == CopyState.GOOD:
        return CopyDisplay(copy, "good", "stored")
    if copy.state == CopyState.DELETING:
        tried = f", tried {_format_times(copy.attempts)}" if copy.error and copy.attempts else ""
        return CopyDisplay(copy, "deleting", f"deleting{tried}", again=again if copy.error else None)
    if copy.cleared_at is not None:
        return CopyDisplay(copy, "deleting", "incomplete, removed")
    if copy.is_first and copy.state == CopyState.WRITING:
        if backup.completed_at is not None:
            return CopyDisplay(copy, "deleting", "incomplete, to be removed")
        return CopyDisplay(copy, "writing", "being written")
    if copy.claim_id is not None and _if_future(again):  # A worker holds the lease.
        return CopyDisplay(copy, "writing", "being copied")
    if backup.trashed_at is not None:
        return CopyDisplay(copy, "pending", "paused while the backup is in the trash")
    if copy.state == CopyState.FAILED:
        word = f"failed {_format_times(copy.attempts)}" if copy.attempts else "failed"
        return CopyDisplay(copy, "failed", word, again=again, can_retry=True)
    again = _if_future(again)
    return CopyDisplay(copy, "pending", "queued", since=copy.created_at, again=again, can_retry=True)


def _if_future(moment: datetime | None) -> datetime | None:
    return moment if moment is not None and moment > timezone.now() else None


def _format_times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"
