"""What is stored of a database, and what is known about damage to it, as far as one user may see."""

from __future__ import annotations

from datetime import datetime
from functools import cached_property

from django.contrib.auth.models import User
from django.db.models import Q

from jobs.access.roles import visible_to
from jobs.alarms.bursts import in_bursts
from jobs.alarms.incidents import Incident, find_incidents
from jobs.catalog.backup_queries import good_backups, taken_at
from jobs.catalog.latest import describe_newer_damage
from jobs.catalog.open_alerts import OpenAlerts
from jobs.connections.conninfo import server_facts
from jobs.guide.counts import LiveCounts, Loss, find_losses, read_live_counts, read_live_tables
from jobs.models import BackupJob, Database
from jobs.models.history import DrillOutcome
from jobs.models.scope_queries import has_data, is_full
from jobs.pitr.moved_databases import server_left_by
from jobs.pitr.points.catalog_names import fully_logged_databases
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.servers import name_on_server, server_covering
from jobs.pitr.windows import Chain, chains_of, is_recoverable, windows_of
from jobs.runtime.request_limits import TooManyRequests, inspection_limit
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dump.scope import Coverage

MAX_BACKUPS = 30


class Evidence:
    """The sources of a database. `server` is None unless the user can recover from it.

    `notes` say what could not be found out, or who could do better. `tables` has the live tables' patterns,
    if `inspect` was asked to list them.
    """

    def __init__(self, database: Database, by: User) -> None:
        self.database, self.by, self.name = database, by, name_on_server(database)
        self.live: LiveCounts | None = None
        self.is_caught_up = False
        self.tables: list[str] = []
        self._alerts = OpenAlerts()
        self.notes: list[str] = []
        current = server_covering(database)
        server, is_enabled = current or server_left_by(database), current is not None and current.enabled
        windows = windows_of(server) if server else []
        self.server = server if windows and by.is_superuser else None
        self.is_streamed = self.server is not None and is_enabled
        is_better = windows and (is_enabled or all(taken_at(each) < windows[-1].end for each in self.backups))
        if is_better and not by.is_superuser:
            self.notes.append(
                "A superuser of pgbr can probably lose less, because this database has point-in-time "
                "recovery. Ask one to open this page before you restore from a backup."
            )

    def inspect(self, *, list_tables: bool) -> None:
        """Read the live tables, and wait briefly until the latest commits are stored."""
        try:
            with inspection_limit.acquire(self.by):
                if self.server and self.is_streamed:
                    self.is_caught_up = wait_until_stored(self.server, is_running=False)
                if self.server and not self.is_caught_up:
                    self.notes.append(
                        "WAL streaming is stopped or behind, so the latest changes may not be listed."
                    )
                if self.server or self.backups:
                    self.live = read_live_counts(self.database, count=bool(self.backups))
                if list_tables:
                    self.tables = read_live_tables(self.database)
        except (PgToolsError, CannotDecrypt, TooManyRequests) as error:
            self.notes.append(f"pgbr could not read the live tables. {error}")

    @cached_property
    def backups(self) -> list[BackupJob]:
        """The latest dumps with rows, including the newest full one, newest first."""
        own = BackupJob.objects.filter(
            Q(database=self.database) | Q(database=None, database_name=self.database.name),
            user_id=self.database.user_id,
        )
        rows = (
            good_backups(visible_to(self.by, own)).filter(has_data()).defer("log").order_by("-completed_at")
        )
        return sorted({*rows[:MAX_BACKUPS], *rows.filter(is_full())[:1]}, key=taken_at, reverse=True)

    @cached_property
    def fullest_backups(self) -> list[BackupJob]:
        """The full ones among `backups`, or all of them if none is full."""
        return [each for each in self.backups if each.scope.is_full] or self.backups

    @cached_property
    def damage_note(self) -> str:
        """A sentence about a damaged dump that is newer than all `fullest_backups`, or ""."""
        backups = self.fullest_backups
        return describe_newer_damage(self.database.name, backups[0], Coverage.SOME_DATA) if backups else ""

    @cached_property
    def archives(self) -> list[BackupJob]:
        """The backups that a repair can read, which excludes plain SQL."""
        return [each for each in self.backups if not is_plain(each)]

    @cached_property
    def losses(self) -> list[Loss]:
        return find_losses(self.backups, self.live)

    @cached_property
    def chains(self) -> list[Chain]:
        return chains_of(self.server) if self.server else []

    @cached_property
    def incidents(self) -> list[Incident]:
        return find_incidents([self.server], self.name) if self.server else []

    def recoverable(self, selected: str, *, joined: bool = False) -> list[Incident]:
        """Return the incidents in a window: the one with the ID `selected`, the open ones, then the rest."""
        found = [each for each in self.incidents if is_recoverable(self.chains, each.point)]
        if joined:
            found = in_bursts(found)
        return sorted(found, key=lambda each: (not each.has_id(selected), not each.is_open, each.is_repeat))

    def unlogged_loss(self, since: datetime) -> str:
        """Return a sentence about unlogged tables, unless the database has had none since a time."""
        if self.server and self.name in fully_logged_databases(self.server, since):
            return ""
        return " Unlogged tables come back empty."

    def backup_warnings(self, backup: BackupJob) -> list[str]:
        """Return the reasons why a backup may bring back less than everything up to its time."""
        found = MissingRows.from_manifest(backup.manifest_dict).warnings()
        if not backup.scope.is_complete:
            found.append(f"This backup does not have everything: {backup.scope.description}.")
        if alert := self._alerts.of(backup):
            found.append(f"This backup is under an unacknowledged anomaly alert. {alert.advice}")
        if backup.proof == DrillOutcome.FAILED:
            found.append("This backup failed its restore drill.")
        if server_facts(self.database).get("in_recovery"):
            found.append("A backup of a standby also lacks what the standby had not replayed yet.")
        return found


def is_plain(backup: BackupJob) -> bool:
    return isinstance(backup.flags, dict) and backup.flags.get("format") == "plain"
