"""Finding the last backup before a loss, from the row counts of the backups and of the live tables."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.utils import timezone

from jobs.backup.anomalies import MIN_ROWS
from jobs.catalog.backup_queries import taken_at
from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import interactive_session
from jobs.models import BackupJob, Database
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.postgres.fingerprint import ROWS, parse_fingerprint
from pgbr.postgres.fingerprint.batch import run_queries
from pgbr.postgres.fingerprint.reader import fingerprint_transaction
from pgbr.postgres.fingerprint.row_hashes import table_queries
from pgbr.postgres.introspect.live_tables import list_tables
from pgbr.util.text import pluralize

COUNT_SECONDS = 5
NOTICED_WITHIN = timedelta(days=3)  # Older damage is not taken for the accident that a user reports now.
REFILLED = 0.9  # A table that is back at this share of its rows was probably repaired.
ROUTINE_LOSSES = 3  # A table that shrank this often, such as a queue, is expected to.

# Every table as "schema.table", with its rows, or None if they were not counted.
LiveCounts = Mapping[str, int | None]


@dataclass(frozen=True)
class Loss:
    """A table that `had` rows in `backup`, and `left` at `seen_at`. `left` is None if it is missing.

    `peak` is its highest count in the later backups.
    """

    backup: BackupJob
    table: str
    had: int
    left: int | None
    seen_at: datetime
    peak: int = 0

    def __str__(self) -> str:
        if self.left is None:
            return f"{self.table} is missing"
        return f"{self.table} went from {pluralize(self.had, 'row')} to {self.left:,}"

    @property
    def is_large(self) -> bool:
        """Whether it is more than normal use explains, which can empty a table of a few rows."""
        return self.left is None or max(self.left * 2, MIN_ROWS) <= self.had

    @property
    def is_drastic(self) -> bool:
        return self.is_large or self.left == 0

    @property
    def is_likely_accident(self) -> bool:
        is_recent = self.seen_at > timezone.now() - NOTICED_WITHIN
        return self.is_large and is_recent and self.peak <= self.had * REFILLED


def read_live_counts(database: Database, *, count: bool) -> LiveCounts:
    """List the tables, and with `count`, count their rows for about `COUNT_SECONDS`.

    Raise `PgToolsError` or `CannotDecrypt`.
    """
    counts: Counter[str] = Counter()
    unread = set()
    with interactive_session(conninfo_for(database)) as session:
        names = [".".join(key) for key in list_tables(session)]
        with fingerprint_transaction(session):
            queries = table_queries(session, DumpFlags(), "counts") if count else []
            session.execute("SELECT set_config('statement_timeout', %s, true)", [f"{COUNT_SECONDS}s"])
            deadline = time.monotonic() + COUNT_SECONDS
            for name, row in run_queries(session, queries, lambda: time.monotonic() > deadline):
                if isinstance(row, str):
                    unread.add(name)
                else:
                    counts[name] += int(row[0])
    return {name: None if name in unread else counts.get(name) for name in names}


def read_live_tables(database: Database) -> list[str]:
    """Return a pattern for each table that is not a partition. Raise `PgToolsError` or `CannotDecrypt`."""
    with interactive_session(conninfo_for(database)) as session:
        tables = list_tables(session)
    return [name_pattern(*key) for key in sorted(tables) if not tables[key].ancestors]


def find_losses(backups: Sequence[BackupJob], live: LiveCounts | None) -> list[Loss]:
    """Return the tables that vanished or shrank after each backup. Both lists are newest first."""
    found = list(_compare(backups, live))
    times = Counter((each.table, each.is_drastic) for each in found)
    return [
        each for each in found if each.left is None or times[each.table, each.is_drastic] < ROUTINE_LOSSES
    ]


def _compare(backups: Sequence[BackupJob], live: LiveCounts | None) -> Iterator[Loss]:
    # Only the live database and a complete backup show that a table was absent.
    listed_at = timezone.now()
    names = None if live is None else set(live)
    later = {name: (rows, listed_at) for name, rows in (live or {}).items() if rows is not None}
    peaks: Counter[str] = Counter()
    for backup in backups:
        fingerprint = parse_fingerprint(backup.manifest_dict.get("fingerprint"))
        if fingerprint is None or (listing := fingerprint.kinds.get(ROWS)) is None:
            continue
        for name, rows in fingerprint.rows.items():
            if name in later:
                left, seen_at = later[name]
                if left < rows:
                    yield Loss(backup, name, rows, left, seen_at, peaks[name])
            elif names is not None and name not in names:
                yield Loss(backup, name, rows, None, listed_at)
            later[name] = rows, taken_at(backup)
            peaks[name] = max(peaks[name], rows)
        if names is None and backup.scope.is_complete and not listing.others:
            names = set(listing.named)
        if backup.scope.is_full:
            listed_at = taken_at(backup)
