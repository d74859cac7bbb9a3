"""Find the restored rows whose large objects are gone. A table restore does not bring those back."""

from __future__ import annotations

import re
from collections.abc import Iterator

from psycopg import sql

from jobs.restore.tables.move_rows import LiveTable
from jobs.restore.tables.row_exchange import FORCED_ROW_SECURITY, suspended
from jobs.runtime.steps_left import StepLeft
from jobs.target.tables.journal import Journal
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.toc import LARGE_OBJECTS, Toc
from pgbr.postgres.dumpfiles.inventory import qualified_name

OID_COLUMNS = """
SELECT attname::text FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
WHERE attrelid = %s AND attnum > 0 AND 'oid'::regtype IN (t.oid, typbasetype)
"""
# Such a column can also hold the OIDs of built-in objects, or of tables.
LACKING = sql.SQL("""
SELECT FROM {table} AS t WHERE t.{column} >= 16384
AND NOT EXISTS (SELECT FROM pg_largeobject_metadata m WHERE m.oid = t.{column})
AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = t.{column}) LIMIT 1
""")
# An audit table records the OIDs of tables, which may have been dropped since.
NAMES_A_TABLE = re.compile(r"rel(?:id|oid|ation)|table|class|objid", re.IGNORECASE)
LACKING_MESSAGE = "{} refers to large objects that the database lacks."
REMEDY = "To get them, restore the source as a new database, and copy them from there."


def missing_large_objects(session: Session, journal: Journal, source: Toc) -> Iterator[StepLeft]:
    """Yield a warning for each column that refers to some. Call this before the restore's commit."""
    if not any(entry.kind in LARGE_OBJECTS for entry in source.entries):
        return
    for table in journal.tables:
        live = LiveTable.find(session, table)
        if live is None:
            continue
        for (column,) in session.execute(OID_COLUMNS, [live.table.oid]).fetchall():
            if NAMES_A_TABLE.search(column):
                continue
            with suspended(session, [live.table], FORCED_ROW_SECURITY):
                lacking = session.execute(LACKING.format(table=live.source, column=sql.Identifier(column)))
            if lacking.rowcount:
                name = f"{qualified_name(live.table.key)}.{column}"
                yield StepLeft(f"{LACKING_MESSAGE.format(name)} {REMEDY}")
