"""The text that a heartbeat ping sends to the monitoring service."""

from __future__ import annotations

from jobs.models import BackupJob
from jobs.util.text import format_bytes, format_duration
from schedules.models import PingKind, Schedule

MAX_MESSAGE_CHARS = 1000  # A failure ping's message is truncated to this many characters.


def ping_message(kind: str, schedule: Schedule, backup: BackupJob | None) -> str:
    """Return the text of a health check ping, which says that a backup started, completed or failed."""
    name = f"{backup.database_name} ({schedule.name}, {backup.id})" if backup else schedule.name
    if kind == PingKind.START:
        return f"Backup of {name} has started."
    if kind == PingKind.FAILURE:
        status = backup.status if backup else "failed"
        return f"Backup of {name}: {status}. {(backup and backup.error) or ''}".strip()[:MAX_MESSAGE_CHARS]
    return f"Backup of {name} is completed{_size_and_duration(backup)}."


def _size_and_duration(backup: BackupJob | None) -> str:
    if backup is None or backup.size is None or not (backup.started_at and backup.completed_at):
        return ""
    seconds = (backup.completed_at - backup.started_at).total_seconds()
    return f": {format_bytes(backup.size)} in {format_duration(seconds)}"
