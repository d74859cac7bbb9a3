"""How much of each database would be lost right now, and when a restore of it was last tested.

Every doubt counts against a source, so the real loss can be smaller. Nothing here uses the network.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache
from typing import Any
from uuid import UUID

from django.db.models import Exists, OuterRef, Q
from django.db.models.functions import Coalesce, JSONObject

from dashboard.health import pitr_kinds
from dashboard.health.pitr_problems import servers_with_problems
from dashboard.health.problem_kinds import ProblemKind
from dashboard.health.problems import Scope
from jobs.catalog.backup_queries import drilled_backups, good_backups
from jobs.catalog.compiled_columns import compiled_columns
from jobs.catalog.usable_copies import storage_counts
from jobs.models import BackupJob, Database, PitrServer
from jobs.models.history import DrillOutcome
from jobs.models.scope_queries import preferred_value
from jobs.pitr.drill_state import newest_chain
from jobs.pitr.points.catalog_names import fully_logged_databases
from jobs.pitr.servers import name_on_server, server_of
from jobs.pitr.source.source_access import is_unreachable
from jobs.pitr.windows import chains_of
from pgbr.postgres.dump.scope import Scope as DumpScope
from pgbr.postgres.dump.scope import scope_of
from pgbr.postgres.dump.standby import MAX_LAG_SECONDS, Standby

# With one of these problems, a recovery is expected to fail.
UNRECOVERABLE = {pitr_kinds.DRILL_FAILED, pitr_kinds.MISSING_FEATURE, pitr_kinds.MISSING_LIBRARY}
# With one of these, the recovery window does not follow the server.
STALLED = {pitr_kinds.NOT_STREAMING, pitr_kinds.NO_WINDOW, pitr_kinds.STANDBY}


@dataclass(frozen=True)
class Dump:
    """The best backup of a database. It has the changes up to `until`, which is None if that is unknown."""

    id: UUID
    until: datetime | None
    scope: DumpScope
    lacks_rows: bool


@dataclass(frozen=True)
class RestoreTest:
    """A drill of a backup or, without `backup_id`, of the server's point-in-time recovery."""

    at: datetime
    result: str
    backup_id: UUID | None = None
    scope: DumpScope | None = None


@dataclass(frozen=True)
class Protection:
    """The sources from which a database could be restored. `wal_until` is the end of a usable window."""

    dump: Dump | None = None
    test: RestoreTest | None = None
    server: PitrServer | None = None
    wal_until: datetime | None = None
    is_stalled: bool = False
    may_have_unlogged_tables: bool = True

    @property
    def until(self) -> datetime | None:
        """The time after which changes would be lost, or None if no source has the whole database."""
        dumped = self.dump.until if self.dump and self.dump.scope.is_full else None
        return max(filter(None, (dumped, self.wal_until)), default=None)

    @property
    def uses_wal(self) -> bool:
        return self.wal_until is not None and self.wal_until == self.until


def is_only_target() -> Q:
    """Return the condition for a database that needs no backups.

    A user must have said so, or a schedule must keep replacing it. A restore or a migration into it proves
    nothing, because that is also how production reaches a new server.
    """
    this = Database.objects.filter(pk=OuterRef("pk"))
    is_refreshed = Exists(this.filter(refreshed_by__enabled=True))
    is_scheduled = Exists(this.filter(schedules__enabled=True))
    return Q(Q(target_only=True) | Q(is_refreshed), ~is_scheduled, protected=False)


def protections(scope: Scope, ids: Collection[UUID]) -> dict[UUID, Protection]:
    """Return the protection of each database. Only superusers' results count point-in-time recovery."""
    servers = _enabled_servers(scope)
    window_end, fully_logged = cache(_window_end), cache(fully_logged_databases)
    found = dict.fromkeys(ids, Protection())
    for row in _with_backups(ids):
        server = server_of(row, servers)
        problems = servers[server] if server else set()
        wal_until = window_end(server) if server and not problems & UNRECOVERABLE else None
        test = _last_test(row.drilled, server)
        unlogged = not (server and wal_until and name_on_server(row) in fully_logged(server, wal_until))
        is_stalled = bool(problems & STALLED)
        found[row.pk] = Protection(_dump(row.best), test, server, wal_until, is_stalled, unlogged)
    return found


def databases_with_server_problems(scope: Scope) -> dict[Database, PitrServer]:
    """Return the databases on enabled servers that have a problem. Use it with `Scope.load`."""
    servers = [server for server, problems in _enabled_servers(scope).items() if problems]
    rows = Database.objects.select_related("user") if servers else ()
    return {row: server for row in rows if (server := server_of(row, servers))}


def stalled_databases(scope: Scope) -> set[UUID]:
    """Return the ids of the databases whose recovery window is not advancing, if the viewer may know."""
    problems = _enabled_servers(scope)
    found = scope.load(databases_with_server_problems)
    return {database.pk for database, server in found.items() if problems[server] & STALLED}


def _enabled_servers(scope: Scope) -> dict[PitrServer, set[ProblemKind]]:
    return {
        server: {problem.kind for problem in problems}
        for server, problems in scope.load(servers_with_problems).items()
        if server.enabled
    }


def _with_backups(ids: Collection[UUID]) -> list[Any]:
    rows = Database.objects.filter(pk__in=ids).select_related("user").order_by()
    return list(rows.annotate(**_backup_columns()))


@compiled_columns(Database)
def _backup_columns() -> dict[str, Any]:
    of_this = BackupJob.objects.filter(database=OuterRef("pk"))
    # The snapshot is taken after the job starts, and may be hours older than its end.
    best = JSONObject(
        id="id", at=Coalesce("started_at", "created_at"), flags="flags",
        standby="manifest__standby", missing_rows="manifest__missing_rows",
    )  # fmt: skip
    drilled = JSONObject(id="id", at=Coalesce("proof_at", "created_at"), flags="flags", proof="proof")
    return {
        "best": preferred_value(good_backups(of_this).exclude(proof=DrillOutcome.FAILED), best),
        "drilled": preferred_value(drilled_backups(of_this), drilled),
    }


def _dump(backup: dict[str, Any] | None) -> Dump | None:
    if backup is None:
        return None
    until = _dumped_until(datetime.fromisoformat(backup["at"]), Standby.from_manifest(backup))
    return Dump(UUID(backup["id"]), until, scope_of(backup["flags"]), bool(backup["missing_rows"]))


def _dumped_until(started_at: datetime, standby: Standby | None) -> datetime | None:
    if standby is None:
        return started_at
    if standby.replayed_at:
        return min(started_at, standby.replayed_at)
    return None if standby.problem else started_at - timedelta(seconds=MAX_LAG_SECONDS)


def _window_end(server: PitrServer) -> datetime | None:
    """Return the newest recoverable time. pgbr's own clock limits it, in case the server's is ahead."""
    if server.caught_up_at is None or not storage_counts(server.storage):
        return None
    chain = newest_chain(chains_of(server))
    return min(chain.window.end, server.caught_up_at) if chain and chain.window else None


def _last_test(backup: dict[str, Any] | None, server: PitrServer | None) -> RestoreTest | None:
    """Return the later of the backup's and the server's drill, unless only the earlier one failed."""
    tests = []
    if backup:
        at = datetime.fromisoformat(backup["at"])
        tests.append(RestoreTest(at, backup["proof"], UUID(backup["id"]), scope_of(backup["flags"])))
    if server and server.drill_at and server.drill_result:
        tests.append(RestoreTest(server.drill_at, server.drill_result))
    return max(tests, key=lambda test: (test.result == DrillOutcome.FAILED, test.at), default=None)


def unreachable_databases(scope: Scope) -> set[UUID]:
    """Return the ids of the databases whose server does not answer WAL streaming, if the viewer may know."""
    found = scope.load(databases_with_server_problems)
    return {database.pk for database, server in found.items() if is_unreachable(server)}
