"""Reading the commits and the steps of the transactions to revert, and refusing what the WAL rules out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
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
from jobs.repair.sources.from_transaction.steps import Steps, first_commits
from jobs.repair.sources.from_transaction.wal import Commit, TransactionWal
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.programs import recovery_programs
from pgbr.invocation import command
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.servers.os_user import server_account

# This includes the system columns, whose rows keep the ID of the transaction that created the table.
COLUMN_DEFINERS = """
SELECT DISTINCT attrelid::bigint, xmin::text::bigint FROM pg_attribute WHERE attrelid = ANY (%s::oid[])
"""


@dataclass(frozen=True)
class Selected:
    """The `commits` to revert, in order, and the `files` that they wrote to, with the first commit's LSN.

    `routes` lead to the first and to the last of them. The job's directory `folder` has the output of `Steps`
    in "steps", and the rows of the table of that name (see `followed_rows`) in "commits".
    """

    commits: list[Commit]
    files: dict[str, int]
    steps: Steps
    routes: dict[Side, Route]
    folder: Path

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
        definers = session.execute(COLUMN_DEFINERS, [list(files)]).fetchall()
        commit_lsns = dict.fromkeys((xid for _, xid in definers), inf)
        with (self.folder / "commits").open(encoding="ascii") as lines:
            for xid, _, lsn in map(str.split, lines):
                if int(xid) in commit_lsns:
                    commit_lsns[int(xid)] = int(lsn)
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
    major = routes["old"].target.server.major or 0
    tools = recovery_programs(major, server_account()).tools
    with closing(TransactionWal(routes["old"], tools, folder / "transaction", control)) as wal:
        first = wal.read_commit(ids[0])
        if len(ids) == 1:
            steps = _read_one(wal, first, major, folder)
            return Selected([first], dict.fromkeys(steps.files, first.stop.lsn), steps, routes, folder)
    with (
        closing(TransactionWal(routes["new"], tools, folder / "transaction", control)) as wal,
        refusals.as_refusal(None),
    ):
        commits, steps = _read_several(wal, ids, major, folder)
        commit_lsns: dict[int, int] = {}
        for commit in commits:
            commit_lsns |= dict.fromkeys(commit.xids, commit.stop.lsn)
        files = first_commits(folder / "steps", commit_lsns)
        refusals.require_plain(commits, steps, files)
    return Selected(commits, files, steps, routes, folder)


def _plan(server: PitrServer, transaction: TransactionId, keys: Sequence[str]) -> Route:
    require_reachable(server.storages)
    try:
        found = plan_commit(server, transaction.timeline, transaction.commit_lsn, with_earlier=True)
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    return route_for(RecoveryTarget(server, keys=keys), found)


def _read_one(wal: TransactionWal, commit: Commit, major: int, folder: Path) -> Steps:
    (folder / "commits").write_text(_commit_lines(commit, is_selected=True), encoding="ascii")
    with (folder / "steps").open("w", encoding="ascii") as output, refusals.as_refusal(commit):
        steps = Steps(output, commit.xids, wal.segments, major)
        wal.read(commit, steps.add)
        refusals.require_rows(commit, steps)
    return steps


def _read_several(
    wal: TransactionWal, ids: Sequence[TransactionId], major: int, folder: Path
) -> tuple[list[Commit], Steps]:
    """Write the steps of all transactions, and the list of those that committed in between."""
    last = wal.read_commit(ids[-1])
    wanted = {(one.commit_lsn, one.xid): one for one in ids}
    selected: list[Commit] = []
    with (
        (folder / "steps").open("w", encoding="ascii") as output,
        (folder / "commits").open("w", encoding="ascii") as commits,
    ):

        def add(commit: Commit) -> None:
            if commit.stop.lsn < ids[0].commit_lsn:
                return
            is_selected = wanted.pop((commit.stop.lsn, commit.transaction.xid), None) is not None
            commits.write(_commit_lines(commit, is_selected=is_selected))
            if is_selected:
                selected.append(commit)

        steps = Steps(output, None, wal.segments, major)
        add(last)
        wal.read(last, steps.add, ids, add)
    if wanted:
        raise JobFailed(
            f"The WAL that leads to {last.transaction} has no commit of the transaction "
            f"{next(iter(wanted.values()))}. `{command('pitr transactions')}` lists the IDs."
        )
    return sorted(selected, key=lambda commit: commit.stop.lsn), steps


def _commit_lines(commit: Commit, *, is_selected: bool) -> str:
    return "".join(f"{xid}\t{is_selected}\t{commit.stop.lsn}\n" for xid in commit.xids)
