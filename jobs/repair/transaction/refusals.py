"""The reasons why a transaction cannot be reverted, with the alternatives."""

from __future__ import annotations

from jobs.models.pitr import PitrServer, PointKind, RecoveryPoint
from jobs.processors.base import JobFailed
from jobs.repair.transaction.steps import Steps
from jobs.repair.transaction.wal import Commit
from jobs.util.text import format_names, format_utc
from pgbr.invocation import command

DEFINITIONS = "changed definitions"
LARGE_OBJECTS = "wrote large objects"
TOO_OLD = "began before the oldest WAL that is stored without a gap"
NO_ROWS = "left no changed rows in any table that is not a catalog, temporary, unlogged or foreign"
# Files keep these numbers until they are rewritten. After that, only the recovered server knows them.
LARGE_OBJECT_FILES = {2613, 2995}
FIRST_USER_FILE = 16384


class Irreversible(Exception):
    """The transaction did something that a repair cannot take back. The message continues "it ..."."""


def require_only_rows(server: PitrServer, commit: Commit, steps: Steps) -> None:
    """Raise `Irreversible` or `JobFailed` for what the WAL shows without a replay."""
    if steps.is_own:
        raise JobFailed(
            f"The transaction {commit.transaction} belongs to one of pgbr's own repairs or restores. Take "
            f"that job back with `{command('undo_restore')}`."
        )
    if commit.removes_files or steps.creates_files:
        raise Irreversible(
            _losses(server, commit) or f"{DEFINITIONS}, truncated a table or refreshed a materialized view"
        )
    numbers = {int(file.partition("/")[2]) for file in steps.files}
    if numbers & LARGE_OBJECT_FILES:
        raise Irreversible(LARGE_OBJECTS)
    if max(numbers, default=0) < FIRST_USER_FILE:
        raise Irreversible(NO_ROWS)


def refusal(commit: Commit, reason: str) -> JobFailed:
    return JobFailed(
        f"The transaction {commit.transaction} cannot be reverted, because it {reason}. It committed at "
        f"{format_utc(commit.time, seconds=True)}. Bring rows or columns back from an earlier time with "
        f"`{command('enqueue_repair')} --at`, or whole tables with `{command('enqueue_recovery')}`."
    )


def _losses(server: PitrServer, commit: Commit) -> str:
    """Return a phrase with the tables that the transaction is known to have truncated or dropped, or ""."""
    position = {"timeline": commit.transaction.timeline, "stop_lsn": commit.stop.lsn}
    points = list(RecoveryPoint.objects.filter(server=server, **position))
    return " and ".join(
        f"{verb} {format_names(names)}"
        for kind, verb in ((PointKind.TRUNCATE, "truncated"), (PointKind.DROP_TABLE, "dropped"))
        if (names := [point.object_name for point in points if point.kind == kind])
    )
