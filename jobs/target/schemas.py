"""The schemas that a dump of selected tables uses but does not create, such as those of partitions."""

from __future__ import annotations

from collections import defaultdict

from psycopg import sql

from jobs.target.lock import TargetLock
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.toc import RELATIONS, Toc
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope


def undefined_schemas(toc: Toc | None, flags: RestoreFlags, mode: str) -> dict[str, list[str]]:
    """Return the schemas that the restore needs and the archive lacks, with the owners of their relations."""
    # An extension may create schemas. pg_dump --table writes neither kind of entry.
    if toc is None or any(entry.kind in ("SCHEMA", "EXTENSION") for entry in toc.entries):
        return {}
    if flags.as_table or all(entry.schema in ("", "public") for entry in toc.entries):
        return {}
    try:
        entries = restore_scope(toc, flags, mode).toc.entries
    except InvalidFlags:  # Another check reports it.
        return {}
    owners: dict[str, set[str]] = defaultdict(set)
    for entry in entries:
        if entry.kind in RELATIONS and entry.schema != "public" and not entry.schema.startswith("pg_"):
            owners[entry.schema].add(entry.owner)
    return {schema: sorted(filter(None, names)) for schema, names in owners.items()}


def create_schemas(lock: TargetLock, dbname: str, toc: Toc | None, flags: RestoreFlags, mode: str) -> None:
    """Create the undefined schemas in the temporary database `dbname`."""
    if schemas := undefined_schemas(toc, flags, mode):
        with lock.open_session(dbname) as session:
            _create(session, schemas, flags)


def _create(session: Session, schemas: dict[str, list[str]], flags: RestoreFlags) -> None:
    # A role can be given a table only in a schema where it may create one.
    existing = {name for (name,) in session.execute("SELECT rolname::text FROM pg_catalog.pg_roles")}
    for schema, owners in schemas.items():
        name = sql.Identifier(schema)
        session.execute(sql.SQL("CREATE SCHEMA IF NOT EXISTS {}").format(name))
        roles = {flags.role}
        if flags.wants_owners:
            roles.update(owners)
        for role in existing & roles:
            session.execute(sql.SQL("GRANT ALL ON SCHEMA {} TO {}").format(name, sql.Identifier(role)))
