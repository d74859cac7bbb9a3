"""Find the tables that a trigger writes to.

PostgreSQL does not record what a function writes, so this reads its source and that of the functions that it
calls. It misses a name that is put together at run time, and functions in compiled languages.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from jobs.restore.tables import queries
from jobs.restore.tables.queries import Table
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names

# ruff: noqa: S608  the queries are built from constants

SOURCE = "COALESCE(pg_get_function_sqlbody({0}.oid), {0}.prosrc)"
# The source of the function of a row of pg_trigger, and of all that it calls.
SOURCES = f"""(WITH RECURSIVE called (oid) AS (
        SELECT tgfoid UNION SELECT p.oid FROM called JOIN pg_proc f USING (oid) JOIN pg_proc p
        ON p.oid >= 16384 AND p.provolatile = 'v'
        AND strpos(lower({SOURCE.format("f")}), lower(p.proname) || '(') > 0)
    SELECT string_agg({SOURCE.format("f")}, E'\\n;') FROM called JOIN pg_proc f USING (oid))"""
TRIGGERS = f"""
SELECT DISTINCT {name_bytes("tgname")}, {name_bytes(SOURCES)} FROM pg_trigger
WHERE tgrelid = ANY (%s::oid[]) AND tgenabled IN ('O', 'A') AND (NOT tgisinternal OR tgconstraint = 0)
"""
# The application's search_path is unknown, so a name without a schema is looked for beside the table first.
WRITTEN_TABLES = """
SELECT DISTINCT ON (schema, name) COALESCE(pg_partition_root(c.oid), c.oid)::bigint
FROM unnest(%s::text[], %s::text[]) AS written (schema, name)
JOIN pg_class c ON relname = name AND relkind IN ('r', 'p') AND relpersistence <> 't'
JOIN pg_namespace n ON n.oid = relnamespace AND schema IN ('', nspname)
ORDER BY schema, name, nspname <> %s, nspname <> 'public'
"""
NAME = r'(?:"[^"]+"|[\w$]+)'
COMMENT = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)
TARGET = rf"\s+(?:ONLY\s+)?(?:({NAME})\.)?({NAME})"
WRITE = re.compile(rf"\b(?:(?:INSERT|MERGE)\s+INTO|UPDATE|DELETE\s+FROM){TARGET}", re.IGNORECASE)
# A statement that can change existing rows, as one that keeps a total does. A log only gets new ones.
CHANGE = re.compile(
    rf"\b(?:MERGE\s+INTO|UPDATE|INSERT\s+INTO(?=[^;]*\bDO\s+UPDATE\b)){TARGET}", re.IGNORECASE
)


def clean_source(source: bytes) -> str:
    """Return the value of `SOURCES` as text without comments."""
    return COMMENT.sub(" ", decode_name(source))


def written_tables(session: Session, source: str, schema: str, how: re.Pattern[str] = WRITE) -> list[Table]:
    """Return the tables that a trigger in `schema` writes to. A partition counts as its root."""
    written = how.findall(source)
    if not written:
        return []
    schemas = [unquoted(schema) for schema, _ in written]
    names = [unquoted(name) for _, name in written]
    rows = session.execute(WRITTEN_TABLES, [schemas, names, schema])
    return queries.tables_by_oid(session, [oid for (oid,) in rows])


def unquoted(name: str) -> str:
    return name[1:-1] if name.startswith('"') else name.lower()


def table_restore_risks(
    session: Session, replaced: Sequence[Table], family: Sequence[Table]
) -> Iterator[FoundRisk]:
    """Yield a risk if triggers of the `replaced` tables keep rows of other tables up to date.

    `family` has those tables with their partitions and ancestors.
    """
    sentences, names = [], set()
    for table in replaced:
        oids = [one.oid for one in queries.with_partitions(session, [table])]
        for trigger, source in session.execute(TRIGGERS, [oids]).fetchall():
            changed = written_tables(session, clean_source(source), table.schema, CHANGE)
            if missed := [qualified_name(one.key) for one in changed if one not in family]:
                names.update(missed)
                sentences.append(
                    f"The trigger {decode_name(trigger)} of {qualified_name(table.key)} does not fire for "
                    f"restored rows. It updates {format_names(missed)}, which this restore does not cover."
                )
    if sentences:
        remedy = "Select those tables too (`--table PATTERN`), unless they already match the backup."
        yield FoundRisk("skipped-triggers", " ".join(sentences), sorted(names), remedy=remedy)
