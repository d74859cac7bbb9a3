"""Checksums of all tables of a recovered server, and a check of their visibility maps.

Two recoveries of one server to the same WAL record have equal contents, whichever backup they start from.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import Any

import psycopg

from jobs.pitr.recovery.reading import APPLICATION_NAME, roll_back_prepared, with_extensions
from jobs.pitr.recovery.replay import Recovered
from jobs.pitr.recovery.temporary_server import explain_failure
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes

# Names and values are neither converted nor validated.
SETUP = "SET client_encoding = SQL_ASCII; SET constraint_exclusion = off"
# The planner would evaluate functions in the expressions of indexes and statistics, as a superuser.
HIDE_EXPRESSIONS = """
UPDATE pg_class SET relhasindex = false WHERE oid >= 16384 AND relkind IN ('r', 'm');
DELETE FROM pg_statistic_ext
"""
# The shared catalogs are left out, because each recovery adds its own role to them.
TABLES = f"""
SELECT oid::bigint, {name_bytes("oid::regclass")}, textsend(oid::regclass::text) FROM pg_class
WHERE relkind IN ('r', 'm') AND relpersistence = 'p' AND relispopulated AND NOT relisshared
"""  # noqa: S608
# A cast of the row to text could be a function of the table's owner.
CHECKSUM = b"""
SELECT count(*), sum(hashtextextended(textin(record_out(t.*)) COLLATE "C", 0)) FROM ONLY %s AS t
"""
# The extension itself is not created, because the database may have it in any version and schema.
VISIBILITY_FUNCTIONS = """
CREATE FUNCTION pg_temp.pages(regclass, OUT page int8, OUT visible bool, OUT frozen bool, OUT confirmed bool)
    RETURNS SETOF record LANGUAGE c STRICT AS '$libdir/pg_visibility', 'pg_visibility_rel';
CREATE FUNCTION pg_temp.map(regclass, bigint, OUT visible bool, OUT frozen bool)
    RETURNS record LANGUAGE c STRICT AS '$libdir/pg_visibility', 'pg_visibility_map';
CREATE FUNCTION pg_temp.not_frozen(regclass)
    RETURNS SETOF tid LANGUAGE c STRICT AS '$libdir/pg_visibility', 'pg_check_frozen'
"""
# A bit for a page after the table's end causes wrong answers once the table has grown again.
HAS_WRONG_MAP = """
SELECT EXISTS (SELECT FROM pg_temp.pages(oid) WHERE visible AND NOT confirmed)
    OR EXISTS (SELECT FROM pg_temp.not_frozen(oid))
    OR EXISTS (SELECT FROM generate_series(pages, pages + 1000) AS page, pg_temp.map(oid, page) WHERE visible)
FROM pg_class, CAST(pg_relation_size(oid) / current_setting('block_size')::int AS bigint) AS pages
WHERE oid = %s::oid AND pg_relation_size(oid, 'vm') > 0
"""


@dataclass
class Contents:
    """The tables of a server, by "database.schema.table".

    `rows` has each one's number of rows and their checksum, or None if it is corrupt. `wrong_maps` are those
    whose visibility map contradicts their pages. Without the library pg_visibility, `checked_maps` is false.
    """

    rows: dict[str, tuple[Any, ...] | None] = field(default_factory=dict)
    wrong_maps: set[str] = field(default_factory=set)
    checked_maps: bool = True

    @property
    def row_count(self) -> int:
        return sum(count for count, _ in filter(None, self.rows.values()))

    def differing_tables(self, other: Contents) -> list[str]:
        """Return the tables whose rows differ, or that only one of the two servers has."""
        return sorted({name for name, _ in self.rows.items() ^ other.rows.items()})


def read_contents(recovered: Recovered, control: JobControl) -> Contents:
    """Read every database of a server with PostgreSQL 17 or later. Raise `JobFailed` or `Stopped`."""
    contents = Contents()
    for name in recovered.databases.values():
        try:
            with as_job_failure(control):
                with_extensions(recovered, name, partial(_read_database, recovered, name, contents))
        except JobFailed as error:
            message = f'The recovered database "{name}" could not be read. {error}'
            raise JobFailed(explain_failure(recovered.server, message)) from error
    return contents


def _read_database(recovered: Recovered, database: str, contents: Contents) -> None:
    login = recovered.login.replace_database(database)
    with login.connect(recovered.server.folder, APPLICATION_NAME) as session:
        roll_back_prepared(session)
        session.execute(SETUP)
        session.execute(HIDE_EXPRESSIONS)
        names = {}
        tables: list[Any] = session.execute(TABLES).fetchall()
        for oid, name, quoted in tables:
            names[oid] = f"{database}.{decode_name(name)}"
            contents.rows[names[oid]] = _checksum(session, quoted)
        # This comes last, because it adds rows with new OIDs to the catalogs.
        try:
            session.execute(VISIBILITY_FUNCTIONS)
        except psycopg.errors.UndefinedFile:
            contents.checked_maps = False
            return
        for oid, name in names.items():
            if contents.rows[name] and session.execute(HAS_WRONG_MAP, [oid]).fetchone() == (True,):
                contents.wrong_maps.add(name)


def _checksum(session: Session, quoted_name: bytes) -> tuple[Any, ...] | None:
    try:
        return session.execute(CHECKSUM % quoted_name).fetchone()
    except psycopg.errors.DataCorrupted, psycopg.errors.IndexCorrupted:
        return None
