"""Reading a history in the test's own thread, without a job."""

from jobs.connections.conninfo import conninfo_for
from jobs.pitr.recovery.replay import Progress
from jobs.repair.selections.selection import parse_where
from jobs.row_history.query import HistoryQuery
from jobs.row_history.reader import read_history
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from tests.jobs.repair.streamed import Streamed


def history_of(server, database, table, where=(), where_new=(), keys=(), progress=None, **options):
    query = HistoryQuery(table, tuple(map(parse_where, where)), tuple(map(parse_where, where_new)), **options)
    conninfo = conninfo_for(database)
    with scratch.make_temporary_directory("history") as folder:
        return read_history(server, conninfo, query, keys, folder, JobControl(), progress or Progress())


def changes_in(history):
    """Return the old and new values of each change, oldest first."""
    return [(change.old, change.new) for entry in reversed(history.entries) for change in entry.changes]


class Shop(Streamed):
    def history(self, table, *where, **options):
        self.run("SELECT pg_logical_emit_message(true, 'test', '')")  # Only new WAL extends the window.
        options.setdefault("until", self.store())
        return history_of(self.server, self.database, table, where, **options)

    def now(self):
        return self.run("SELECT clock_timestamp()")[0]

    def pass_checkpoint(self):
        """Make sure that a history from the returned time on starts to read here."""
        self.admin("CHECKPOINT")
        self.store()
        return self.now()
