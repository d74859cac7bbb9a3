"""Recording the WAL that streaming has to skip.

Continuity is judged from the stored files. The slot cannot tell, because a server without it just goes on.
"""

from __future__ import annotations

from django.db.models import Max, QuerySet

from jobs.models import ActivityEvent
from jobs.models.pitr import BaseBackup, PitrServer, WalGap
from jobs.pitr.base_backup.enqueue import request_base_backup
from jobs.pitr.wal.position import Position
from jobs.pitr.wal.wal_files import live_files
from jobs.pitr.windows import lacks_base_backup
from pgbr.postgres.wal.lsn import format_lsn

REMOVED = (
    "The server removed WAL before pgbr had stored it, because the replication slot was lost, given up, "
    "missing after a failover, or dropped in order to run with wal_level=minimal."
)
UNRELATED = "The server's timeline history has none of the timelines whose WAL is stored."


def is_unrelated(server: PitrServer, stored: Position | None) -> bool:
    """Return whether WAL is stored, but none on the source's timelines, as after it lost its history file."""
    return stored is None and live_files(server).exists()


def record_gap(server: PitrServer, stored: Position | None, next_lsn: int) -> None:
    """Record that the WAL between `stored` and `next_lsn` is lost, if any that was wanted is."""
    if stored is not None and (next_lsn <= stored.end_lsn or _is_pause(server, next_lsn)):
        return
    since = f"from {format_lsn(stored.end_lsn)} " if stored else ""
    cause = UNRELATED if is_unrelated(server, stored) else REMOVED
    _record_once(server, cause, f" The WAL {since}up to {format_lsn(next_lsn)} is missing.")


def request_base_backup_after_gap(server: PitrServer) -> None:
    """Request a base backup if a gap has left the newest WAL without one."""
    if WalGap.objects.filter(server=server).exists() and lacks_base_backup(server):
        request_base_backup(server, "A gap in the WAL ended the recovery window.")


def _is_pause(server: PitrServer, next_lsn: int) -> bool:
    """Return whether the WAL before `next_lsn` is missing only because PITR was disabled for a while.

    That is so if streaming has not caught up since PITR was enabled again, and no base backup since then
    needs that WAL. The receiver may have stored some of the pause before the server removed the rest.
    """
    events = ActivityEvent.objects.filter(action="enable", object_id=str(server.pk))
    enabled_at = events.aggregate(last=Max("at"))["last"]
    if enabled_at is None or (server.caught_up_at and server.caught_up_at >= enabled_at):
        return False
    new_bases = BaseBackup.objects.filter(server=server, backup__created_at__gte=enabled_at)
    was_streamed = live_files(server).filter(created_at__lt=enabled_at).exists()
    return was_streamed and not new_bases.filter(start_lsn__lt=next_lsn).exists()


def _record_once(server: PitrServer, cause: str, detail: str = "") -> None:
    if not _gaps_since_last_file(server).filter(reason__startswith=cause).exists():
        WalGap.objects.create(server=server, reason=cause + detail)


def _gaps_since_last_file(server: PitrServer) -> QuerySet[WalGap]:
    gaps = WalGap.objects.filter(server=server)
    last = live_files(server).order_by("-timeline", "-start_lsn").first()
    return gaps.filter(detected_at__gte=last.created_at) if last else gaps
