"""Copying a table's rows out of a recovered server, whose session sends all text as bytes."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from jobs.repair.engine.model.changes import ChangedColumn, TableChanges
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes

# The planner would evaluate functions in the expressions of indexes and statistics, as a superuser. Indexes
# may also be in another order than this worker's locales, or need a library.
HIDE_EXPRESSIONS = """
UPDATE pg_class SET relhasindex = false WHERE oid IN (SELECT relation FROM files) AND oid >= 16384
    AND relkind = 'r' AND relhasindex;
UPDATE pg_statistic_ext SET stxrelid = 0 WHERE stxrelid IN (SELECT relation FROM files)
"""
COLUMNS = f"""
SELECT attrelid::bigint, {name_bytes("attname")}, {name_bytes("format_type(atttypid, atttypmod)")}, attnum
FROM pg_attribute
WHERE attrelid = ANY (%s::oid[]) AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum
"""  # noqa: S608
# The server completes these, because names may be in any encoding. OFFSET forces a lookup of each position.
COPY_POSITIONS = """
COPY (
    SELECT p.lsn - '0/0'%s FROM positions p,
        LATERAL (SELECT xmin, * FROM ONLY %s r WHERE r.ctid = p.tid OFFSET 0) t
    WHERE p.file = %L AND (NOT %s OR t.xmin IN (TABLE xids))
) TO %L (ENCODING %L)
"""
COPY_WHOLE = "COPY (SELECT 0%s FROM ONLY %s t) TO %5$L (ENCODING %6$L)"
# A dropped column has the number 0.
COPY_STATEMENT = """
SELECT format(%(copy)s, string_agg(COALESCE(', t.' || quote_ident(attname), ', NULL'), '' ORDER BY place),
    %(relation)s::oid::regclass, %(file)s::text, %(checks_xmin)s::text, %(path)s::text, getdatabaseencoding())
FROM unnest(%(numbers)s::int[]) WITH ORDINALITY AS wanted (attnum, place)
LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (%(root)s, wanted.attnum)
"""


def stored_columns(session: Session, root: int) -> list[ChangedColumn]:
    return stored_columns_by_table(session, [root])[root]


def stored_columns_by_table(session: Session, roots: Iterable[int]) -> dict[int, list[ChangedColumn]]:
    columns: dict[int, list[ChangedColumn]] = {root: [] for root in roots}
    for root, *row in session.execute(COLUMNS, [list(columns)]):
        columns[root].append(ChangedColumn(*map(decoded, row)))
    return columns


def copy_rows(
    session: Session,
    template: str,
    table: TableChanges,
    relation: int | None,
    spool: Path,
    file: str = "",
    *,
    checks_xmin: bool = False,
) -> int:
    """Have the server write a relation's rows to `spool`, with the table's columns. Return their number."""
    parameters = {
        "copy": template,
        "root": table.oid,
        "numbers": [column.number for column in table.columns],
        "relation": relation,
        "file": file,
        "checks_xmin": checks_xmin,
        "path": str(spool),
    }
    ((statement,),) = session.execute(COPY_STATEMENT, parameters)
    return session.execute(statement).rowcount


def append(spool: Path, path: Path) -> None:
    with spool.open("rb") as rows, path.open("ab") as output:
        shutil.copyfileobj(rows, output)
    spool.unlink()


def decoded(value: Any) -> Any:
    return decode_name(value) if isinstance(value, bytes) else value
