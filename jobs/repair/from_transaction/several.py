"""Finding the rows that several transactions changed, before the first commit and after the last."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from django.db import DatabaseError

from jobs.errors import ServiceError
from jobs.models.pitr import PitrServer
from jobs.pitr.recovery import replay
from jobs.pitr.recovery.partial_recovery import Part, from_part
from jobs.pitr.recovery.record import record_base_backup
from jobs.pitr.recovery.replay import Progress
from jobs.pitr.recovery.skipped_relations import Wanted
from jobs.pitr.recovery.target import Route
from jobs.pitr.recovery.temporary_server import TemporaryServer
from jobs.pitr.transactions.summary import TransactionId
from jobs.queue.job import Job
from jobs.repair.from_transaction import changes, refusals
from jobs.repair.from_transaction.logged_rows import LoggedRows
from jobs.repair.from_transaction.row_versions import RowReader
from jobs.repair.from_transaction.steps import Steps, files_of
from jobs.repair.from_transaction.unselected import count_unselected
from jobs.repair.from_transaction.wal import Commit, StartNotStored, TransactionWal
from jobs.repair.rows.changes import SIDES, Changes, Side
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.progress_writer import report_progress
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.errors import PgToolsError
from pgbr.storage.base import StoreError


def several_changes(
    job: Job | None,
    server: PitrServer,
    ids: Sequence[TransactionId],
    keys: Sequence[str],
    folder: Path,
    control: JobControl,
) -> Changes:
    """Do for transactions in the order of their commits what `transaction_changes` does for one."""
    first, last = (
        control.retry_on_outage(partial(changes.plan, server, one, keys)) for one in (ids[0], ids[-1])
    )
    search = _Search(ids, {"old": first, "new": last}, folder, Progress("reading WAL"), control)
    with ExitStack() as stack:
        stack.enter_context(replay.as_recovery_failure(control, search.progress))
        if job is not None:
            # Only an incremental can turn out to be unsafe.
            recorded = last if len(last.lineage) > 1 else first
            record_base_backup(job, control, recorded.plan.base.backup_id)
            stack.enter_context(report_progress(job, control, search.progress))
        try:
            for side in SIDES:
                from_part(Wanted(), partial(search.read_side, side), control, search.progress.log_tail.add)
            found = changes.save(search.reader, list(dict.fromkeys(first.warnings + last.warnings)), control)
            return search.with_unselected(found)
        except refusals.Irreversible as reason:
            raise refusals.refusal_of_several(str(reason)) from None
        except StartNotStored:
            raise refusals.refusal_of_several(refusals.TOO_OLD) from None


class _Search:
    """Reads the old and the new rows in separate recoveries, each from its nearest base backup."""

    reader: RowReader

    def __init__(
        self,
        ids: Sequence[TransactionId],
        routes: dict[Side, Route],
        folder: Path,
        progress: Progress,
        control: JobControl,
    ) -> None:
        self._ids, self._routes, self._folder, self._control = ids, routes, folder, control
        self.progress = progress
        self._commits: dict[Side, Commit] = {}
        self._selected: list[Commit] = []

    def read_side(self, side: Side, part: Part | None) -> None:
        route, control = self._routes[side], self._control
        with replay.empty_server(route, self._folder, control, self.progress, part) as server:
            if not self._commits:
                self._read_wal(server)
            for name in ("steps", "commits"):
                shutil.copyfile(self._folder / name, server.folder / name)
                server.hand_over(server.folder / name)
            database_oid = changes.want_files(server, self.reader.files)
            stop = self._commits[side].stop
            replay.unpack_verified(server, route, self.progress, control)
            step = replay.start_feed(server, route, stop, self.progress, control)
            replay.promote(server, stop, step, inclusive=side == "new")
            with replay.opened(server, route, stop) as recovered:
                changes.read_side(self.reader, recovered, database_oid, side, control)

    def with_unselected(self, found: Changes) -> Changes:
        target, control = self._routes["new"].target, self._control
        try:
            # The jobs' shared connection is not used, because it would be held during the download.
            found.others.extend(count_unselected(target, self._selected, self.reader.tree_files, control))
        except (ServiceError, PgToolsError, StoreError, CannotDecrypt, DatabaseError) as error:
            control.check()
            # The count also reads WAL that the revert does not need.
            found.warnings.append(f"pgbr could not look for similar changes that are not selected. {error}")
        found.save()
        return found

    def _read_wal(self, server: TemporaryServer) -> None:
        """Write the steps of all transactions, and the list of those that committed in between."""
        wal = TransactionWal(self._routes["old"], server.tools, server.folder / "first", self._control)
        first = wal.read_commit(self._ids[0])
        wal.remove()
        wal = TransactionWal(self._routes["new"], server.tools, server.folder / "last", self._control)
        last = wal.read_commit(self._ids[-1])
        wanted = {(one.commit_lsn, one.xid): one for one in self._ids}
        selected: list[Commit] = []
        with (
            (self._folder / "steps").open("w", encoding="ascii") as output,
            (self._folder / "commits").open("w", encoding="ascii") as commits,
        ):

            def add(commit: Commit) -> None:
                if commit.stop.lsn < first.stop.lsn:
                    return
                is_selected = wanted.pop((commit.stop.lsn, commit.transaction.xid), None) is not None
                commits.writelines(f"{xid}\t{is_selected}\t{commit.stop.lsn}\n" for xid in commit.xids)
                if is_selected:
                    selected.append(commit)

            steps = Steps(output, None, wal.segments, server.major)
            add(last)
            wal.read(last, steps.add, self._ids, add)
        wal.remove()
        if wanted:
            raise JobFailed(
                f"The WAL that leads to {last.transaction} has no commit of the transaction "
                f"{next(iter(wanted.values()))}. `{command('pitr transactions')}` lists the IDs."
            )
        files = files_of(self._folder / "steps", {xid for commit in selected for xid in commit.xids})
        refusals.require_plain(selected, steps, files)
        (self._folder / "changes").mkdir(mode=0o700)
        logged_rows = LoggedRows(self._routes["new"], last.stop.lsn, self._folder, self._control)
        self.reader = RowReader(files, (), self._folder / "changes", logged_rows=logged_rows)
        self._commits = {"old": first, "new": last}
        self._selected = selected
