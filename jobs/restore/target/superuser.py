"""Find out which superuser-only objects of an archive the restoring role can create, before loading it.

Catalogs do not show what a managed service allows its administrative role, so the role tries it in a
transaction that is rolled back. No SQL from the archive is run.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from itertools import pairwise

import psycopg
from psycopg import sql

from jobs.pgtools.archive.entry import Entry
from jobs.pgtools.archive.sql_tokens import leading_tokens
from jobs.pgtools.archive.toc import Toc
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.restore.superuser import (
    BLOCKED_ADVICE,
    SKIP_ADVICE,
    Skips,
    blocked_reason,
    extension_parts,
    list_labels,
    plan_skips,
    superuser_entries,
)
from jobs.pgtools.script.superuser import EXTENSION_REFUSED, REFUSED
from jobs.processors.base import JobFailed
from jobs.restore.target.sessions import Session

IS_SUPERUSER = "SELECT pg_catalog.current_setting('is_superuser')::bool"
HAS_SCHEMA = "SELECT FROM pg_catalog.pg_namespace WHERE nspname = %s"
FOREIGN_EXTENSIONS = (
    "SELECT extname::text FROM pg_catalog.pg_extension WHERE NOT pg_catalog.pg_has_role(extowner, 'USAGE')"
)
HAS_OBJECT = """
SELECT FROM pg_catalog.pg_namespace n WHERE n.nspname = %(schema)s AND (
    EXISTS (SELECT FROM pg_catalog.pg_class WHERE relnamespace = n.oid AND relname = %(name)s)
    OR EXISTS (SELECT FROM pg_catalog.pg_proc WHERE pronamespace = n.oid AND proname = %(name)s)
    OR EXISTS (SELECT FROM pg_catalog.pg_type WHERE typnamespace = n.oid AND typname = %(name)s))
"""
# Lost connections, exhausted resources, cancellations and the like (SQLSTATE classes) answer no probe.
INCONCLUSIVE = ("08", "40", "53", "57")


def needs_probing(scope: Toc, flags: RestoreFlags) -> bool:
    """Return whether `find_skips` can change anything for this restore.

    Without the option, it only serves to fail before the rows are loaded rather than after. Extensions come
    first anyway.
    """
    if flags.skip_superuser_objects:
        return bool(scope.extensions() or superuser_entries(scope))
    return flags.stops_at_errors and bool(superuser_entries(scope))


def find_skips(session: Session, toc: Toc, scope: Toc, flags: RestoreFlags) -> Skips:
    """Return what to skip of the entries `scope` of the archive `toc`, in the session's database.

    Raises `JobFailed` if the options do not allow skipping it, or if a table needs it.
    """
    extensions = [entry for entry in scope.entries if entry.kind == "EXTENSION"]
    with session.transaction(force_rollback=True):
        if flags.role:
            session.execute(sql.SQL("SET LOCAL ROLE {}").format(sql.Identifier(flags.role)))
        is_superuser = session.execute(IS_SUPERUSER).fetchone() == (True,)
        if is_superuser and not flags.skip_superuser_objects:
            return plan_skips(scope, ())
        foreign = {name for (name,) in session.execute(FOREIGN_EXTENSIONS).fetchall()}
        refused = {entry.dump_id for entry in extensions if _is_extension_refused(session, entry)}
        parts = [entry for entry in extension_parts(toc) if entry.dump_id in scope.by_id] if refused else []
        orphaned = [entry for entry in parts if not _has_object(session, entry)]
        if not is_superuser:
            probes = superuser_entries(scope)
            denied = {one for one in set(probes.values()) if _is_refused(session, one.encode(), REFUSED)}
            refused |= {dump_id for dump_id, probe in probes.items() if probe in denied}
    if flags.no_subscriptions:
        refused |= {entry.dump_id for entry in scope.entries if entry.kind == "SUBSCRIPTION"}
    skips = plan_skips(scope, refused, orphaned)
    _require_allowed(skips, flags)
    if not flags.skip_superuser_objects:
        return skips
    # These are already there, and --clean would fail to drop them.
    kept = {entry.dump_id for entry in extensions if entry.name in foreign}
    return replace(skips, ids=skips.ids | kept)


def _require_allowed(skips: Skips, flags: RestoreFlags) -> None:
    problem = f"The role cannot create these objects on this server: {list_labels(skips.refused)}."
    if skips.blocked and not flags.accept_errors:
        raise JobFailed(f"{problem} {blocked_reason(skips)} {BLOCKED_ADVICE}")
    if skips.refused and not flags.skip_superuser_objects:
        raise JobFailed(f"{problem} {SKIP_ADVICE}")


def _is_extension_refused(session: Session, entry: Entry) -> bool:
    """Try to create an extension. It stays until the transaction ends, because later ones may need it."""
    statement = sql.SQL("CREATE EXTENSION IF NOT EXISTS {}").format(sql.Identifier(entry.name))
    pairs = pairwise(leading_tokens(entry.definition))
    if schema := next((name.value for word, name in pairs if word.keyword == "SCHEMA"), ""):
        if session.execute(HAS_SCHEMA, [schema]).fetchone() is None:
            creation = sql.SQL("CREATE SCHEMA {}").format(sql.Identifier(schema))
            _is_refused(session, creation, REFUSED)
        statement += sql.SQL(" SCHEMA {}").format(sql.Identifier(schema))
    return _is_refused(session, statement, EXTENSION_REFUSED)


def _is_refused(session: Session, statement: bytes | sql.Composed, codes: Collection[str]) -> bool:
    """Run a statement, and return whether it fails with one of the SQLSTATE `codes`."""
    try:
        with session.transaction():
            session.execute(statement)
    except psycopg.Error as error:
        if error.sqlstate is None or error.sqlstate.startswith(INCONCLUSIVE):
            raise
        return error.sqlstate in codes
    return False


def _has_object(session: Session, entry: Entry) -> bool:
    name = entry.name
    if entry.kind == "ACL":  # named like "TABLE name", "COLUMN name.column" or "FUNCTION name(integer)"
        words = [token.value for token in leading_tokens(name.removeprefix("FOREIGN "))]
        name = words[1] if len(words) > 1 else ""
    return session.execute(HAS_OBJECT, {"schema": entry.schema, "name": name}).fetchone() is not None
