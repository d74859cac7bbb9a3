"""Find the sequences without a table that were set back below the keys of restored rows.

An application or a trigger calls such a sequence itself. pgbr does not advance it, because it may as well
number something else, and have been restarted on purpose.
"""

from __future__ import annotations

from collections.abc import Iterator

from psycopg import sql

from jobs.restore.tables.row_exchange import FORCED_ROW_SECURITY, suspended
from jobs.runtime.steps_left import StepLeft
from jobs.target.tables import queries, sequences
from jobs.target.tables.journal import Journal, SequencePosition
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import Relations
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import qualified_name

LOGGED_AHEAD = 32  # A recovered sequence is up to this many numbers ahead of the last one that it issued.
KEYS_WITHOUT_DEFAULT = """
SELECT DISTINCT attname::text FROM pg_index JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[0])
WHERE indrelid = %s AND indisunique AND NOT atthasdef AND attidentity = ''
AND atttypid = ANY ('{int4,int8}'::regtype[])
"""


def sequences_left_behind(session: Session, journal: Journal, source: Toc) -> Iterator[StepLeft]:
    """Yield a warning for each of them. Call this before the restore's commit."""
    ranges = _skipped_ranges(session, journal, source)
    highest = list(_highest_keys(session, journal)) if ranges else []
    for live, saved in ranges:
        if any(live.last_issued < key <= saved.last_issued for key in highest):
            name = sql.quote(sql.Identifier(*live.key).as_string(session))
            yield StepLeft(
                f"The sequence {qualified_name(live.key)} was set back below the restored keys. If they come "
                f"from it, run: SELECT setval({name}, {saved.last_issued});"
            )


def _skipped_ranges(
    session: Session, journal: Journal, source: Toc
) -> list[tuple[SequencePosition, SequencePosition]]:
    """Return the live and the source's position of each such sequence that was set back."""
    handled = {position.key for position in journal.sequences} | Relations(source).table.keys()
    positions = sequences.positions_in(entry for entry in source.entries if entry.kind == "SEQUENCE SET")
    saved = {position.key: position for position in positions if position.key not in handled}
    found = []
    for live in sequences.current_positions(session, saved.values()):
        distance = saved[live.key].last_issued - live.last_issued
        if distance > (LOGGED_AHEAD if live.is_called else 0):
            found.append((live, saved[live.key]))
    return found


def _highest_keys(session: Session, journal: Journal) -> Iterator[int]:
    for table in queries.find_tables(session, [table.key for table in journal.tables]):
        for (column,) in session.execute(KEYS_WITHOUT_DEFAULT, [table.oid]).fetchall():
            query = sql.SQL("SELECT COALESCE(max({}), 0) FROM {}")
            with suspended(session, [table], FORCED_ROW_SECURITY):
                ((key,),) = session.execute(query.format(sql.Identifier(column), table.identifier))
            yield key
