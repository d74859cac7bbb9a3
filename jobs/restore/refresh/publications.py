"""Carry the target's publications over to the database that replaces it.

pg_dump writes the statements, so that they have every clause that the server knows.
"""

from __future__ import annotations

from collections.abc import Iterator
from io import BytesIO

import psycopg

from jobs.restore.loader import ArchiveLoader
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.runtime.programs import toolsets_for
from jobs.target.session_defaults import with_options
from jobs.target.tables.queries import SCHEMA_PUBLICATIONS_SINCE
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.programs.binaries import choose_toolset
from pgbr.postgres.client.programs.process import spawn
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc, parse_toc
from pgbr.util.text import quote_identifier

HAS_PUBLICATIONS = "SELECT EXISTS (SELECT FROM pg_publication)"
# Without tables, pg_dump takes no locks and needs no privileges.
DUMP_OPTIONS = (
    "--format=custom",
    "--schema-only",
    "--exclude-table=*.*",
    "--no-subscriptions",
    "--no-password",
)
# An older pg_dump leaves out a publication's tables along with the tables themselves.
TABLES_DUMPED_SINCE = 18
TABLES = """
SELECT format('ALTER PUBLICATION %%I ADD TABLE ONLY %%s%%s;', pubname, prrelid::regclass, {filters})
FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid WHERE pubname = %s
"""
FILTERS = """concat((
    SELECT ' (' || string_agg(quote_ident(attname), ', ') || ')' FROM pg_attribute
    WHERE attrelid = prrelid AND attnum = ANY (prattrs)),
    ' WHERE (' || pg_get_expr(prqual, prrelid) || ')')"""


def keep_publications(loader: ArchiveLoader, target: Session, session: Session) -> Iterator[str]:
    """Create the publications of `target` that the database of `session` lacks, and yield each failure."""
    if target.execute(HAS_PUBLICATIONS).fetchone() != (True,):
        return
    toc = _dump_definitions(loader, target, {})
    # pg_dump would double backslashes. The setting is sent only then, because a pooler may reject it.
    if any(entry.kind == "STDSTRINGS" and "off" in entry.definition for entry in toc.entries):
        toc = _dump_definitions(loader, target, {"standard_conforming_strings": "on"})
    for publication in toc.entries:
        if publication.kind != "PUBLICATION":
            continue
        name, owner = publication.name, quote_identifier(publication.owner)
        statements = [publication.definition.strip(), *_parts(toc, publication, target)]
        statements.append(f"ALTER PUBLICATION {quote_identifier(name)} OWNER TO {owner};")
        script = " ".join(statements)
        # A new owner needs this privilege. The swap replaces the database's grants.
        grant = f"GRANT CREATE ON DATABASE {quote_identifier(session.info.dbname)} TO {owner}"
        try:
            session.execute(f"{grant}; {script}".encode())
        except psycopg.errors.DuplicateObject:
            continue  # The refresh SQL has created it.
        except (psycopg.ProgrammingError, psycopg.DataError, psycopg.NotSupportedError) as error:
            yield f'The publication "{name}" was not kept: {first_line(error)}. It was made by: {script}'


def _dump_definitions(loader: ArchiveLoader, target: Session, settings: dict[str, str]) -> Toc:
    """Return the definitions in the target's database, without its tables."""
    lock, major = loader.lock, target.info.server_version // 10000
    tools = choose_toolset(major, toolsets_for(major))
    conninfo = lock.conninfo.replace_database(lock.name)
    environment = conninfo.environment(lock.folder, lock.application_name) | tools.environment()
    environment = with_options(environment, settings, force=True)
    # The database's client_encoding may lack some of its characters.
    encoding = target.info.parameter_status("server_encoding")
    argv = [str(tools.tool("pg_dump")), *DUMP_OPTIONS, f"--encoding={encoding}"]
    with (
        spawn(argv, environment, cwd=lock.folder, secrets=conninfo.secrets) as child,
        loader.control.kill_on_stop(child.kill),
    ):
        archive = child.stdout.read()
        try:
            child.check()
        except PgToolsError as error:
            raise JobFailed(f"pg_dump could not read the target's publications: {error}") from None
    return parse_toc(BytesIO(archive).read)


def _parts(toc: Toc, publication: Entry, target: Session) -> list[str]:
    """Return the statements that give a publication its tables, its schemas and its comment."""
    parts = [entry for entry in toc.entries if publication.dump_id in entry.depends_on]
    if target.info.server_version // 10000 >= TABLES_DUMPED_SINCE:
        return [entry.definition.strip() for entry in parts]
    statements = [entry.definition.strip() for entry in parts if entry.kind != "PUBLICATION TABLE"]
    has_filters = target.info.server_version >= SCHEMA_PUBLICATIONS_SINCE  # They came in the same version.
    query = TABLES.format(filters=FILTERS if has_filters else "''")
    return statements + [statement for (statement,) in target.execute(query.encode(), [publication.name])]
