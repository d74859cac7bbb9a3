"""The reasons why a transaction cannot be reverted, with the alternatives."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta

from jobs.models.pitr import PitrServer
from jobs.pitr.points.catalog_names import DatabaseNames
from jobs.repair.sources.from_transaction.steps import Steps
from jobs.repair.sources.from_transaction.wal import Commit, StartNotStored
from jobs.runtime.interface import JobFailed
from jobs.times import format_time
from pgbr.invocation import command
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.chunks import CATALOG_SCHEMA, COMPRESSED_COLUMN
from pgbr.postgres.dumpfiles.inventory import qualified_name

LARGE_OBJECTS = "wrote large objects"
PARTITIONS = "attached, detached or dropped a partition"
TOO_OLD = "began before the oldest WAL that is stored without a gap"
NO_ROWS = "left no changed rows in any table that is not a catalog, temporary, unlogged or foreign"
REWRITTEN = "changed {}, which was truncated, rewritten, altered, replaced or dropped while they ran"
# Files keep these numbers until they are rewritten. After that, only the recovered server knows them.
LARGE_OBJECT_FILES = {2613, 2995}
COLUMNS_FILE = "/1249"
FIRST_USER_FILE = 16384


class Irreversible(Exception):
    """A transaction did something that a repair cannot take back. The message continues "it ..."."""


def require_rows(commit: Commit, steps: Steps) -> None:
    """Raise `Irreversible` or `JobFailed` for what the WAL shows without a replay."""
    _refuse_own(commit, steps)
    alters_columns = steps.has_old and any(file.endswith(COLUMNS_FILE) for file in steps.files)
    _require_user_files(steps.files, may_lack_steps=alters_columns or touches_files(commit, steps))


def require_plain(commits: Sequence[Commit], steps: Steps, files: Collection[str]) -> None:
    """Do the same for several transactions, none of which may have created or removed a file."""
    for commit in commits:
        _refuse_own(commit, steps)
        if touches_files(commit, steps):
            raise JobFailed(
                f"The transaction {commit.transaction} created, truncated or rewrote a table or an index, so "
                "it can be reverted only on its own. Revert the later ones first."
            )
    if len({file.partition("/")[0] for file in files} - {"0"}) > 1:
        raise JobFailed("The transactions changed several databases. Revert those of each in their own job.")
    _require_user_files(files, may_lack_steps=False)


def refuse_timescaledb(table: RelationKey, columns: Collection[str]) -> None:
    """Raise `JobFailed` for a table that only TimescaleDB can keep consistent with its chunks."""
    schema, _ = table
    if schema == CATALOG_SCHEMA or COMPRESSED_COLUMN in columns:
        raise JobFailed(
            f"A repair cannot write to {qualified_name(table)}, which holds TimescaleDB's catalog or its "
            "compressed rows. Restore or recover the database under a new name, and copy the rows from there."
        )


def recorded_name(server: PitrServer, files: Sequence[str]) -> str:
    """Return the name that pgbr has recorded for a table that had one of these files in one database."""
    known = DatabaseNames(server, int(max(files).partition("/")[0])).known
    filenodes = {int(file.partition("/")[2]) for file in files}
    for table in known.tables.values():
        if filenodes.intersection(table.files) and table.schema_oid in known.schemas:
            return qualified_name((known.schemas[table.schema_oid], table.name))
    return f"the table in file {min(filenodes)}"


def touches_files(commit: Commit, steps: Steps) -> bool:
    return commit.removes_files or not commit.xids.isdisjoint(steps.creators)


@contextmanager
def as_refusal(commit: Commit | None) -> Iterator[None]:
    """Turn the block's reasons into a `JobFailed` about one commit, or with None about several."""
    try:
        yield
    except (Irreversible, StartNotStored) as error:
        reason = str(error) if isinstance(error, Irreversible) else TOO_OLD
        if commit is None:
            raise _refusal_of_several(reason) from None
        raise _refusal(commit, reason) from None


def _refusal(commit: Commit, reason: str) -> JobFailed:
    before, after = (shlex.quote(format_time(commit.time - timedelta(microseconds=n))) for n in (1, 0))
    return JobFailed(
        f"The transaction {commit.transaction} cannot be reverted, because it {reason}. Bring a table back "
        f"with `{command('recover')}`, or a column with `--at {before} --column NAME`. To revert "
        f"its changes to the other rows, use `--at {before} --until {after}` and select their tables."
    )


def _refusal_of_several(reason: str) -> JobFailed:
    return JobFailed(
        f"The transactions cannot be reverted together, because one of them {reason}. Revert fewer at a "
        "time, or revert their period (`--at` with `--until`)."
    )


def _refuse_own(commit: Commit, steps: Steps) -> None:
    if not commit.xids.isdisjoint(steps.own):
        raise JobFailed(
            f"The transaction {commit.transaction} belongs to one of pgbr's own repairs or restores. Take "
            f"that job back with `{command('undo')}`."
        )


def _require_user_files(files: Collection[str], *, may_lack_steps: bool) -> None:
    numbers = {int(file.partition("/")[2]) for file in files}
    if numbers & LARGE_OBJECT_FILES:
        raise Irreversible(LARGE_OBJECTS)
    if not numbers or (max(numbers) < FIRST_USER_FILE and not may_lack_steps):
        raise Irreversible(NO_ROWS)
