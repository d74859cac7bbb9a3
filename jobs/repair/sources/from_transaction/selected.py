"""Reading the commits and the steps of the transactions to revert, and refusing what the WAL rules out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from shutil import copyfile

from jobs.catalog.storages import require_reachable
from jobs.errors import ServiceError
from jobs.models.pitr import PitrServer
from jobs.pitr.recovery.target import RecoveryTarget, Route, route_for
from jobs.pitr.recovery.temporary_server import TemporaryServer
from jobs.pitr.transactions.summary import TransactionId
from jobs.pitr.windows import plan_commit
from jobs.repair.engine.model.changes import Side
from jobs.repair.sources.from_transaction import refusals
from jobs.repair.sources.from_transaction.set_reader import SetReader, write_commit
from jobs.repair.sources.from_transaction.steps import Steps
from jobs.repair.sources.from_transaction.unselected import UnselectedRows
from jobs.repair.sources.from_transaction.wal import Commit, TransactionWal
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session

# This includes the system columns, whose rows keep the ID of the transaction that created the table.
COLUMN_DEFINERS = """
SELECT DISTINCT attrelid::bigint, xmin::text::bigint FROM pg_attribute WHERE attrelid = ANY (%s::oid[])
"""


@dataclass(frozen=True)
class Selected:
    """The `commits` to revert, in order, and the `files` that they wrote to, with the first commit's LSN.

    `routes` lead to the first and to the last of them. The job's directory `folder` has the output of `Steps`
    in "steps", and the rows of the table of that name (see `followed_rows`) in "commits". Only a set has
    the `unselected` rows between its commits, and the `checkpoints` there as in `LoggedRows`.
    """

    commits: list[Commit]
    files: dict[str, int]
    steps: Steps
    routes: dict[Side, Route]
    folder: Path
    unselected: UnselectedRows | None = None
    checkpoints: Sequence[tuple[int, int]] = ()

    @property
    def is_several(self) -> bool:
        return len(self.commits) > 1

    @property
    def touches_files(self) -> bool:
        return any(refusals.touches_files(commit, self.steps) for commit in self.commits)

    @property
    def warnings(self) -> list[str]:
        return list(dict.fromkeys(self.routes["old"].warnings + self.routes["new"].warnings))

    def new_tables(self, session: Session, files: Mapping[int, str]) -> set[int]:
        """Return the tables that were created after the first commit, among those with a file in `files`.

        A table counts only if it got its columns and its parent before any selected transaction wrote to it.
        The definition that `session` shows then applies to all of its selected changes.
        """
        definers = [(oid, str(xid)) for oid, xid in session.execute(COLUMN_DEFINERS, [list(files)])]
        commit_lsns = dict.fromkeys((xid for _, xid in definers), inf)
        with (self.folder / "commits").open(encoding="ascii") as lines:
            for xid, _, lsn in map(str.split, lines):
                if xid in commit_lsns:
                    commit_lsns[xid] = int(lsn)
        return files.keys() - {oid for oid, xid in definers if commit_lsns[xid] >= self.files[files[oid]]}

    def copy_to(self, server: TemporaryServer) -> None:
        for name in ("steps", "commits"):
            server.hand_over(copyfile(self.folder / name, server.folder / name))


def plan_routes(
    server: PitrServer, ids: Sequence[TransactionId], keys: Sequence[str], control: JobControl
) -> dict[Side, Route]:
    first = last = control.retry_on_outage(partial(_plan, server, ids[0], keys))
    if len(ids) > 1:
        last = control.retry_on_outage(partial(_plan, server, ids[-1], keys))
    return {"old": first, "new": last}


def read_selected(
    ids: Sequence[TransactionId], routes: dict[Side, Route], folder: Path, control: JobControl
) -> Selected:
    """Read the WAL from the start of the transactions to their last commit. Raise `JobFailed`."""
    wal = TransactionWal(routes["old"], folder, control)
    first = wal.read_commit(ids[0])
    if len(ids) == 1:
        steps = _read_one(wal, first)
        return Selected([first], dict.fromkeys(steps.files, first.stop.lsn), steps, routes, folder)
    with (
        refusals.as_refusal(None),
        (folder / "steps").open("w", encoding="ascii") as steps_file,
        (folder / "commits").open("w", encoding="ascii") as commits_file,
    ):
        reader = SetReader(TransactionWal(routes["new"], folder, control), ids, steps_file, commits_file)
        commits, files = reader.read(first)
        refusals.require_plain(commits, reader.steps, files)
    return Selected(commits, files, reader.steps, routes, folder, reader.unselected, reader.checkpoints)


def _plan(server: PitrServer, transaction: TransactionId, keys: Sequence[str]) -> Route:
    require_reachable(server.storages)
    try:
        found = plan_commit(server, transaction.timeline, transaction.commit_lsn, with_earlier=True)
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    return route_for(RecoveryTarget(server, keys=keys), found)


def _read_one(wal: TransactionWal, commit: Commit) -> Steps:
    with (wal.folder / "commits").open("w", encoding="ascii") as output:
        write_commit(output, commit.xids, commit.stop.lsn, is_selected=True)
    with (wal.folder / "steps").open("w", encoding="ascii") as output, refusals.as_refusal(commit):
        steps = Steps(output, commit.xids, wal.major)
        wal.read([commit.transaction], steps.read)
        refusals.require_rows(commit, steps)
    return steps
