"""Verify that a restored database contains the relations listed in the archive."""

from __future__ import annotations

from psycopg import sql

from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope

RELATION_KINDS = frozenset({"TABLE", "FOREIGN TABLE", "VIEW", "MATERIALIZED VIEW", "SEQUENCE", "INDEX"})
EXISTING_RELATIONS = sql.SQL("""
SELECT pg_catalog.convert_to(n.nspname, %(encoding)s), pg_catalog.convert_to(c.relname, %(encoding)s)
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname <> 'pg_toast'
""")


def missing_relations(
    session: Session, toc: Toc, flags: RestoreFlags, mode: str, skipped: frozenset[int] = frozenset()
) -> list[str]:
    """Return the selected tables, views, sequences and indexes that are not in the database.

    Each is formatted like "TABLE public.orders". The dump ids `skipped` are not expected.
    """
    entries = restore_scope(toc, flags, mode).toc.entries
    expected = [entry for entry in entries if entry.kind in RELATION_KINDS and entry.dump_id not in skipped]
    found = _existing_relations(session, toc.encoding)
    return [f"{one.kind} {one.schema}.{one.name}" for one in expected if (one.schema, one.name) not in found]


def _existing_relations(session: Session, archive_encoding: str) -> set[tuple[str, str]]:
    """Return the schema and name of each relation in the database, decoded like the archive's names."""
    # With SQL_ASCII on either side nothing was converted, so the names have the bytes of the archive.
    if "SQL_ASCII" in (archive_encoding, session.info.parameter_status("server_encoding")):
        encoding = "SQL_ASCII"
        codec = PYTHON_CODECS.get(archive_encoding, "utf-8")
    else:
        encoding = "UTF8"
        codec = "utf-8"
    found: set[tuple[str, str]] = set()
    for schema, name in session.execute(EXISTING_RELATIONS, {"encoding": encoding}):
        found.add((schema.decode(codec, "backslashreplace"), name.decode(codec, "backslashreplace")))
    return found
