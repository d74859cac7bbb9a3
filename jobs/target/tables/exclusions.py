"""Keep restored tables out of the publications that exclude them (FOR ALL TABLES EXCEPT, in PostgreSQL 19).

Dropping a table also drops its exclusion, so a table that a restore creates would be published.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from psycopg import sql

from jobs.runtime.finding import Finding
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_only_transaction
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.publications import excluded_tables
from pgbr.postgres.dumpfiles.archive.relations import RelationKey, Relations
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import format_names

EXCEPT_SINCE = 190000
# A publication of all tables has rows in pg_publication_rel only for the tables that it excludes.
PUBLICATIONS = f"""
SELECT {name_bytes("pubname")}, puballsequences, {name_bytes("n.nspname")}, {name_bytes("c.relname")}
FROM pg_publication p LEFT JOIN pg_publication_rel ON prpubid = p.oid
LEFT JOIN pg_class c ON c.oid = prrelid LEFT JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE puballtables
"""  # noqa: S608
IS_SUPERUSER = "SELECT rolsuper FROM pg_roles WHERE rolname = current_user"
IS_LOGGED = "SELECT relpersistence = 'p' FROM pg_class WHERE oid = %s::regclass"
DROP_FIRST = (
    "Drop them if they exist, and restore them with `--table` and without `--clean`, which keeps the "
    "exclusion. `--table 'SCHEMA.*'` selects all tables of a schema. Or use `--mode replace`."
)
COPY_FIRST = (
    "The backup is older than the exclusion, so do not drop them yet. Restore each with `--table` and "
    "`--as-table`, which excludes the copy too."
)


class Exclusion(NamedTuple):
    """A table that a restore creates, and that `publication` must not publish."""

    publication: str
    table: RelationKey


class _Publication(NamedTuple):
    """A publication of all tables in the target."""

    has_sequences: bool
    excluded: set[RelationKey]


def plan_exclusions(
    session: Session, toc: Toc, created: Mapping[RelationKey, set[RelationKey]]
) -> tuple[list[Exclusion], list[Finding]]:
    """Return the exclusions that an in-place restore must add, and the findings about them.

    `created` maps each table that the restore creates to the tables in the archive whose rows it gets.
    """
    exclusions, found = [], []
    archived = excluded_tables(toc)
    for name, publication in _read_publications(session).items():
        private = Relations(toc).with_parts(publication.excluded | archived.get(name, set()))
        tables = [table for table, sources in created.items() if sources & private]
        if not tables:
            continue
        exclusions += [Exclusion(name, table) for table in tables]
        if session.execute(IS_SUPERUSER).fetchone() == (True,):
            found.append(Finding("ok", f'The publication "{name}" will exclude {_format_tables(tables)}'))
        else:
            remedy = "Connect as a PostgreSQL superuser and omit `--role`, or restore into a new database."
            title = f'The publication "{name}" would publish {_format_tables(tables)}'
            found.append(Finding("stop", title, "Only a PostgreSQL superuser can exclude a table.", remedy))
    return exclusions, found


def add_exclusions(session: Session, exclusions: list[Exclusion]) -> None:
    """Exclude the tables, before they get rows. An unlogged table can be excluded only once it is logged."""
    if not exclusions:
        return
    for name, publication in _read_publications(session).items():
        wanted = {one.table for one in exclusions if one.publication == name}
        added = {table for table in wanted - publication.excluded if _is_logged(session, table)}
        if not added:
            continue
        # SET replaces the whole definition.
        tables = [
            sql.SQL("TABLE ONLY {}").format(sql.Identifier(*key)) for key in publication.excluded | added
        ]
        sequences = sql.SQL(", ALL SEQUENCES" if publication.has_sequences else "")
        statement = sql.SQL("ALTER PUBLICATION {} SET ALL TABLES EXCEPT ({}){}")
        session.execute(statement.format(sql.Identifier(name), sql.SQL(", ").join(tables), sequences))


def check_lost_exclusions(session: Session, toc: Toc, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    """Refuse to let pg_restore create an excluded table, because its rows would be published as they load."""
    if session.info.server_version < EXCEPT_SINCE or not flags.restores_definitions:
        return
    try:
        scope = restore_scope(toc, flags, mode).toc
    except InvalidFlags:  # The other checks report an unusable pattern.
        return
    restored = {(entry.schema, entry.name) for entry in scope.entries if entry.kind == "TABLE"}
    attached = {(entry.schema, entry.name) for entry in scope.entries if entry.kind == "TABLE ATTACH"}
    # With --clean, pg_restore drops these first, and creates them again after the rows.
    recreated = {entry.name for entry in scope.entries if entry.kind == "PUBLICATION" and flags.clean}
    archived = excluded_tables(toc)
    with read_only_transaction(session):
        publications = _read_publications(session)
        existing = queries.find_tables(session, set().union(*archived.values()))
    for name, publication in publications.items():
        recorded, relations = archived.get(name, set()), Relations(toc)
        lost = recorded - {table.key for table in existing}
        if flags.clean:
            lost |= publication.excluded
        # A partition that returns without its parent is an ordinary table.
        private = recorded | publication.excluded
        lost |= relations.with_parts(private) - private - attached
        lost &= restored
        if lost and name not in recreated:
            yield Finding(
                "stop",
                f'The publication "{name}" would publish {_format_tables(lost)}',
                "It excludes these tables, but a table that pg_restore creates is not excluded.",
                DROP_FIRST if lost <= relations.with_parts(recorded) else COPY_FIRST,
            )


def _read_publications(session: Session) -> dict[str, _Publication]:
    if session.info.server_version < EXCEPT_SINCE:
        return {}
    found: dict[str, _Publication] = {}
    for name, has_sequences, schema, table in session.execute(PUBLICATIONS):
        publication = found.setdefault(decode_name(name), _Publication(has_sequences, set()))
        if table is not None:
            publication.excluded.add((decode_name(schema), decode_name(table)))
    return found


def _is_logged(session: Session, table: RelationKey) -> bool:
    return session.execute(IS_LOGGED, [sql.Identifier(*table).as_string(session)]).fetchone() == (True,)


def _format_tables(tables: Iterable[RelationKey]) -> str:
    return format_names(map(qualified_name, tables))
