"""Loading row versions from the WAL into a temporary server, which can then print them.

The table "wanted" names each version by the LSN of the step that created (`is_new`) or ended it, and says in
which `part` of the changes it gets which `number`. "versions" has the bytes of those that the WAL shows. A
composite value is stored like a row, so `as_row`, which returns its argument unchanged, gives them a type.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

from psycopg import sql

from jobs.repair.decoding import composites
from jobs.repair.sources.from_transaction.logged_rows import Layout, LoggedRows
from jobs.repair.sources.from_transaction.positions import MAX_FILES_WITHOUT_INDEX
from pgbr.postgres.client.connection.session import Session

TABLES = """
CREATE FUNCTION as_row(bytea, anyelement) RETURNS anyelement LANGUAGE internal AS 'byteasend';
CREATE UNLOGGED TABLE wanted (number bigint, row_number bigint, lsn bigint, is_new bool, part text);
CREATE UNLOGGED TABLE versions (lsn bigint, is_new bool, relation bigint, content bytea);
ALTER TABLE versions ALTER content SET STORAGE EXTERNAL
"""
COPY_WANTED = "COPY (SELECT DISTINCT lsn, is_new::int FROM wanted ORDER BY 1, 2) TO {path}"


def create_tables(session: Session) -> None:
    composites.accept_values(session)
    session.execute(TABLES)


def load(
    session: Session, wal: LoggedRows, start_lsn: int, layouts: Mapping[int, Layout], spool: Path
) -> None:
    """Fill "versions" from the redo point `start_lsn` on. `layouts` has those of the tables by file."""
    session.execute(sql.SQL(COPY_WANTED).format(path=str(spool)))
    with session.cursor().copy("COPY versions FROM STDIN (FORMAT binary)") as copy:
        copy.set_types(["int8", "bool", "int8", "bytea"])
        for lsn, is_new, file, row in wal.read(start_lsn, partial(_wanted_in, spool), layouts):
            layout = layouts[file]
            copy.write_row((lsn, is_new, layout.relation, composites.as_composite(layout.row_type, row)))
    if len(layouts) > MAX_FILES_WITHOUT_INDEX:
        session.execute("CREATE INDEX ON versions (relation); CREATE INDEX ON wanted (lsn)")
    session.execute("ANALYZE wanted, versions (lsn, is_new, relation)")


def _wanted_in(path: Path) -> Iterator[tuple[int, bool]]:
    with path.open("rb") as lines:
        for line in lines:
            lsn, is_new = line.split()
            yield int(lsn), is_new == b"1"
