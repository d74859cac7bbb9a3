"""Find out which superuser-only objects of an archive the restoring role can create, before loading it.

Catalogs do not show what a managed service allows its administrative role, so the role tries it in a
transaction that is rolled back. No SQL from the archive is run.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

import psycopg
from psycopg import sql

from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.sql_tokens import extension_schema, leading_tokens
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.superuser import EXTENSION_REFUSED, INCONCLUSIVE, REFUSED, ScriptSkips
from pgbr.postgres.introspect.target import list_foreign_objects
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.privileges import withheld_ids
from pgbr.postgres.restore.superuser import (
    BLOCKED_ADVICE,
    SKIP_ADVICE,
    Skips,
    blocked_reason,
    extension_parts,
    list_labels,
    plan_skips,
    split_foreign,
    superuser_entries,
)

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
ROLES = "SELECT rolname::text FROM pg_catalog.pg_roles"
OWNS_PUBLIC = """
SELECT FROM pg_catalog.pg_namespace WHERE nspname = 'public' AND pg_catalog.pg_has_role(nspowner, 'USAGE')
"""


def needs_probing(scope: Toc, flags: RestoreFlags) -> bool:
    """Return whether `find_skips` can change anything for this restore."""
    return _withholds_grants(flags) or _may_be_refused(scope, flags)


def _withholds_grants(flags: RestoreFlags) -> bool:
    return flags.restores_privileges and flags.skip_unavailable_grants


def _may_be_refused(scope: Toc, flags: RestoreFlags) -> bool:
    """Without the option, probing only serves to fail before the rows are loaded rather than after.

    Extensions come first anyway.
    """
    return flags.skip_superuser_objects or (flags.stops_at_errors and bool(superuser_entries(scope)))


def script_skips(session: Session, flags: RestoreFlags) -> ScriptSkips | None:
    """Return the record of what a script skips in the session's database, or None if it may skip nothing."""
    return ScriptSkips(_foreign_objects(session, flags)) if flags.skip_superuser_objects else None


def _foreign_objects(session: Session, flags: RestoreFlags) -> frozenset[str]:
    with session.transaction(force_rollback=True):
        _set_role(session, flags)
        return list_foreign_objects(session)


def _set_role(session: Session, flags: RestoreFlags) -> None:
    if flags.role:
        session.execute(sql.SQL("SET LOCAL ROLE {}").format(sql.Identifier(flags.role)))


def find_skips(session: Session, toc: Toc, scope: Toc, flags: RestoreFlags) -> Skips:
    """Return what to skip of the entries `scope` of the archive `toc`, in the session's database.

    This includes the privileges that `PrivilegeSteps` restores instead of pg_restore. Raises `JobFailed` if
    the options do not allow skipping an object, or if a table needs it.
    """
    foreign = _foreign_objects(session, flags) if flags.skip_superuser_objects else ()
    own, kept = split_foreign(scope, foreign)
    skips = _probe(session, toc, own, flags) if _may_be_refused(own, flags) else plan_skips(own, ())
    ids = skips.ids | (scope.by_id.keys() - own.by_id.keys())
    if _withholds_grants(flags):
        ids |= withheld_ids(toc, {name for (name,) in session.execute(ROLES)})
    return replace(skips, ids=frozenset(ids), kept=kept)


def _probe(session: Session, toc: Toc, scope: Toc, flags: RestoreFlags) -> Skips:
    with session.transaction(force_rollback=True):
        _set_role(session, flags)
        owns_public = session.execute(OWNS_PUBLIC).fetchone() is not None
        is_superuser = session.execute(IS_SUPERUSER).fetchone() == (True,)
        if is_superuser and not flags.skip_superuser_objects:
            return plan_skips(scope, ())
        foreign = {name for (name,) in session.execute(FOREIGN_EXTENSIONS).fetchall()}
        refused: set[int] = set()
        for entry in scope.entries:
            if entry.kind == "EXTENSION" and _is_extension_refused(session, entry):
                refused.add(entry.dump_id)
        orphaned = _orphaned_parts(session, toc, scope) if refused else []
        if not is_superuser:
            refused |= _refused_superuser_ids(session, scope)
    if flags.no_subscriptions:
        refused |= {entry.dump_id for entry in scope.entries if entry.kind == "SUBSCRIPTION"}
    skips = plan_skips(scope, refused, orphaned)
    _require_allowed(skips, flags)
    if not flags.skip_superuser_objects:
        return skips
    return replace(skips, ids=skips.ids | _undroppable_ids(scope, foreign, owns_public=owns_public))


def _orphaned_parts(session: Session, toc: Toc, scope: Toc) -> list[Entry]:
    """Return the `extension_parts` in `scope` whose object is not in the database."""
    parts = [entry for entry in extension_parts(toc) if entry.dump_id in scope.by_id]
    return [entry for entry in parts if not _has_object(session, entry)]


def _refused_superuser_ids(session: Session, scope: Toc) -> set[int]:
    """Return the dump ids of the `superuser_entries` that the role cannot create. Each probe runs once."""
    probes = superuser_entries(scope)
    denied: set[str] = set()
    for statement in set(probes.values()):
        if _is_refused(session, statement.encode(), REFUSED):
            denied.add(statement)
    return {dump_id for dump_id, probe in probes.items() if probe in denied}


def _undroppable_ids(scope: Toc, foreign_extensions: Collection[str], *, owns_public: bool) -> set[int]:
    """Return the dump ids of the objects that are already there, and that --clean would fail to drop."""
    ids: set[int] = set()
    for entry in scope.entries:
        is_foreign_extension = entry.kind == "EXTENSION" and entry.name in foreign_extensions
        is_public_comment = entry.kind == "COMMENT" and entry.name == "SCHEMA public"
        if is_foreign_extension or (is_public_comment and not owns_public):
            ids.add(entry.dump_id)
    return ids


def _require_allowed(skips: Skips, flags: RestoreFlags) -> None:
    problem = f"The role cannot create these objects on this server: {list_labels(skips.refused)}."
    if skips.blocked and not flags.accept_errors:
        raise JobFailed(f"{problem} {blocked_reason(skips)} {BLOCKED_ADVICE}")
    if skips.refused and not flags.skip_superuser_objects:
        raise JobFailed(f"{problem} {SKIP_ADVICE}")


def _is_extension_refused(session: Session, entry: Entry) -> bool:
    """Try to create an extension. It stays until the transaction ends, because later ones may need it."""
    statement = sql.SQL("CREATE EXTENSION IF NOT EXISTS {}").format(sql.Identifier(entry.name))
    if schema := extension_schema(entry.definition):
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
