"""Verify that a restored database contains the relations listed in the archive."""

from __future__ import annotations

from psycopg import sql

from jobs.pgtools.archive.toc import Toc
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.restore.scope import restore_scope
from jobs.restore.target.sessions import Session

RELATION_KINDS = frozenset({"TABLE", "FOREIGN TABLE", "VIEW", "MATERIALIZED VIEW", "SEQUENCE", "INDEX"})
EXISTING_RELATIONS = sql.SQL("""
SELECT n.nspname, c.relname FROM pg_catalog.pg_class c
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = ANY(%s)
""")


def missing_relations(session: Session, toc: Toc, flags: RestoreFlags, mode: str) -> list[str]:
    """Return the selected tables, views, sequences and indexes that are not in the database.

    Each is formatted like "TABLE public.orders".
    """
    entries = restore_scope(toc, flags, mode).toc.entries
    expected = [entry for entry in entries if entry.kind in RELATION_KINDS]
    schemas = sorted({entry.schema for entry in expected})
    found = set(session.execute(EXISTING_RELATIONS, [schemas]).fetchall())
    return [f"{one.kind} {one.schema}.{one.name}" for one in expected if (one.schema, one.name) not in found]
