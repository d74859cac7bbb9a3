"""The state of a server's point-in-time recovery for pages, commands and the API. Callers check the role."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.db.models import Count, Sum
from django.utils import timezone

from jobs.models.pitr import BaseBackup, PitrServer, WalFile, WalGap
from jobs.pitr.base_backup.lineage import kind_of, why_skipped
from jobs.pitr.drill_state import is_tested
from jobs.pitr.servers import older_servers
from jobs.pitr.unsafe_incrementals import Flaw, flaws_of
from jobs.pitr.windows import UnsafePeriod, Window, chains_of, complete_bases, merged_windows, unsafe_periods
from pgbr.util.text import iso_time

MAX_GAPS = 20
NULL_IF_DISABLED = (
    "error",
    "lag_bytes",
    "retained_bytes",
    "next_base_backup_at",
    "next_incremental_at",
    "next_drill_at",
)


@dataclass(frozen=True)
class PitrStatus:
    """A server's windows and stored data. `gaps` are the latest ones, newest first, and sizes are in bytes.

    `lag_seconds` is the time since all WAL was last known to be stored, or None if it is not streamed.
    `flaws` has the unsafe ones among the base backups by id.
    """

    server: PitrServer
    windows: list[Window]
    base_backups: list[BaseBackup]
    gaps: list[WalGap]
    wal_files: int
    wal_bytes: int
    lag_seconds: float | None
    tested: bool = False
    unsafe_periods: list[UnsafePeriod] = field(default_factory=list)
    flaws: dict[UUID, Flaw] = field(default_factory=dict)

    @property
    def base_backup_bytes(self) -> int:
        return sum(base.backup.size or 0 for base in self.base_backups)

    @property
    def stored_bytes(self) -> int:
        return self.base_backup_bytes + self.wal_bytes

    @property
    def state(self) -> str:
        """One of "disabled", "failing", "stopped" (no worker has it), "starting" and "streaming"."""
        server = self.server
        if not server.enabled:
            return "disabled"
        if server.error:
            return "failing"
        if server.caught_up_at is None:
            return "starting"
        return "streaming" if server.leased_until and server.leased_until > timezone.now() else "stopped"

    def as_dict(self) -> dict[str, Any]:
        """Return the status as a JSON-compatible dictionary, with times in ISO 8601."""
        server = self.server
        status: dict[str, Any] = {
            **self._server_as_dict(),
            "windows": [window.as_dict() for window in self.windows],
            "unsafe_periods": [period.as_dict() for period in self.unsafe_periods],
            "older_servers": [older.name for older in older_servers(server)],
            "gaps": [{"detected_at": iso_time(gap.detected_at), "reason": gap.reason} for gap in self.gaps],
            "caught_up_at": iso_time(server.caught_up_at),
            "lag_seconds": self.lag_seconds,
            "lag_bytes": server.lag_bytes,
            "retained_bytes": server.retained_bytes,
            "base_backups": [self._base_as_dict(base) for base in self.base_backups],
            "wal_files": self.wal_files,
            "wal_bytes": self.wal_bytes,
            "stored_bytes": self.stored_bytes,
            "next_base_backup_at": iso_time(server.next_base_backup_at),
            "next_incremental_at": iso_time(server.next_incremental_at),
            "incrementals_skipped": why_skipped(server) or None,
            "next_drill_at": iso_time(server.next_drill_at),
            "drill": self._drill_as_dict(),
            "tested": self.tested,
        }
        if not server.enabled:
            for key in NULL_IF_DISABLED:
                status[key] = None
        return status

    def _server_as_dict(self) -> dict[str, Any]:
        server = self.server
        return {
            "id": str(server.id),
            "name": server.name,
            "enabled": server.enabled,
            "state": self.state,
            "error": server.error or None,
            "database": server.database.name if server.database else None,
            "storage": server.storage.name,
            "address": server.address or None,
            "source_host": server.source_host or None,
            "major": server.major,
            "slot": server.slot_name if server.slot_exists else None,
            "keep_days": server.keep_days,
        }

    def _drill_as_dict(self) -> dict[str, Any] | None:
        server = self.server
        if not server.drill_result:
            return None
        return {
            "id": str(server.drill_id) if server.drill_id else None,
            "result": server.drill_result,
            "time": iso_time(server.drill_at),
            "seconds": server.drill_seconds,
        }

    def _base_as_dict(self, base: BaseBackup) -> dict[str, Any]:
        flaw = self.flaws.get(base.backup_id)
        return {
            "id": str(base.backup_id),
            "time": iso_time(base.consistent_at),
            "size": base.backup.size,
            **kind_of(base),
            "unsafe_because": flaw.reason if flaw else None,
        }


def status_of(server: PitrServer) -> PitrStatus:
    wal = WalFile.objects.filter(server=server).aggregate(files=Count("*"), size=Sum("size", default=0))
    lag = None
    if server.enabled and server.caught_up_at:
        lag = round(max((timezone.now() - server.caught_up_at).total_seconds(), 0), 3)
    chains = chains_of(server)
    bases = complete_bases(server).select_related("backup").defer("backup__log")
    return PitrStatus(
        server=server,
        windows=merged_windows(chains),
        base_backups=list(bases),
        gaps=list(WalGap.objects.filter(server=server).order_by("-detected_at")[:MAX_GAPS]),
        wal_files=wal["files"],
        wal_bytes=wal["size"],
        lag_seconds=lag,
        tested=is_tested(server, chains),
        unsafe_periods=unsafe_periods(chains),
        flaws=flaws_of(server),
    )
