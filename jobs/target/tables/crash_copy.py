"""An encrypted copy of a journal and its undo tables, from which they are filled again after a crash.

A publication of all tables, or of a schema, includes every logged table, and a subscriber that lacks one of
them cannot subscribe or refresh. The undo tables therefore stay unlogged there, so a crash or a failover
empties them. The copy is a materialized view, which is logged but never published. It is encrypted because a
materialized view has no row security.
"""

from __future__ import annotations

import tempfile
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from psycopg import sql

from jobs.access.secrets import decrypt, encrypt
from jobs.runtime import scratch
from jobs.runtime.interface import JobFailed
from jobs.target.tables import kept_access, queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

CHUNK_BYTES = 1 << 20
CREATE_LOADED = "CREATE UNLOGGED TABLE {loaded} (table_name text, number int, chunk text)"
# The materialized view ends up selecting from itself, so that a REFRESH keeps its rows. The function hides
# that loop from pg_dump. Logical decoding skips the rows that REFRESH writes, unlike those of CREATE.
CREATE_COPY = """
CREATE FUNCTION {source}() RETURNS TABLE (table_name text, number int, chunk text)
    LANGUAGE sql STABLE AS {read_loaded};
CREATE MATERIALIZED VIEW {copy} AS SELECT * FROM {source}() WITH NO DATA;
REFRESH MATERIALIZED VIEW {copy};
CREATE OR REPLACE FUNCTION {source}() RETURNS TABLE (table_name text, number int, chunk text)
    LANGUAGE sql AS {read_copy};
DROP TABLE {loaded}
"""
# In a user's schema, pgbr's backups could not omit the function, and would then fail to restore with --clean.
# There, as in earlier releases, a view forms the loop, which `jobs.undo.hazards` reports.
CREATE_COPY_WITH_VIEW = """
CREATE VIEW {source} AS TABLE {loaded};
CREATE MATERIALIZED VIEW {copy} AS TABLE {source} WITH NO DATA;
REFRESH MATERIALIZED VIEW {copy};
CREATE OR REPLACE VIEW {source} AS TABLE {copy};
DROP TABLE {loaded}
"""
DROP_COPY = "DROP FUNCTION IF EXISTS {source}() CASCADE; DROP VIEW IF EXISTS {source} CASCADE"
CHUNKS = "SELECT chunk FROM {copy} WHERE table_name = {table} ORDER BY number"


def create(session: Session, journal: RelationKey, tables: Iterable[RelationKey]) -> None:
    """Copy `tables`, which are a journal's table and its undo tables. Raise `JobFailed` on a file error."""
    session.execute(_statement(CREATE_LOADED, journal))
    try:
        with (
            _fixed_money_format(session),
            scratch.make_temporary_directory("undo") as folder,
            tempfile.TemporaryFile("w+", dir=folder) as file,
        ):
            # A session cannot read and write at the same time, so the chunks wait in a file.
            labels = []
            for table in tables:
                for number, chunk in enumerate(_read_chunks(session, table)):
                    file.write(f"{_encrypt(chunk)}\n")
                    labels.append((table[1], number))
            file.seek(0)
            with session.cursor().copy(_statement("COPY {loaded} FROM STDIN", journal)) as copy:
                for label, line in zip(labels, file, strict=True):
                    copy.write_row((*label, line.rstrip()))
    except OSError as error:
        raise JobFailed(scratch.error_message(error)) from error
    if not kept_access.is_undo_schema(journal[0]):
        session.execute(_statement(CREATE_COPY_WITH_VIEW, journal))
        return
    read_loaded = _statement("TABLE {loaded}", journal).as_string(session)
    read_copy = _statement("TABLE {copy}", journal).as_string(session)
    session.execute(_statement(CREATE_COPY, journal, read_loaded=read_loaded, read_copy=read_copy))


def is_needed(session: Session, journal: RelationKey) -> bool:
    """Return whether a journal has a copy, and a crash has emptied its tables."""
    if not queries.find_tables(session, [_key(journal, "copy")]):
        return False
    return not session.execute(sql.SQL("SELECT FROM {}").format(sql.Identifier(*journal))).rowcount


def refill(session: Session, journal: RelationKey, tables: Iterable[RelationKey]) -> None:
    """Fill `tables` from their copy. Raise `CannotDecrypt`, and change nothing, if its key is missing."""
    with session.transaction(), _fixed_money_format(session):
        for table in tables:
            session.execute(sql.SQL("TRUNCATE {}").format(sql.Identifier(*table)))
            with session.cursor("pgbr_chunks") as chunks:
                chunks.itersize = 1
                for (token,) in chunks.execute(_statement(CHUNKS, journal, table=table[1])):
                    rows = zlib.decompress(b64decode(decrypt(token, "The copy of the rows kept for Undo")))
                    with session.cursor().copy(_copy_statement(session, table, "FROM STDIN")) as copy:
                        copy.write(rows)


def drop(session: Session, journal: RelationKey) -> None:
    """Drop a journal's copy, if it has one."""
    session.execute(_statement(DROP_COPY, journal))


def _read_chunks(session: Session, table: RelationKey) -> Iterator[bytes]:
    """Yield a table's rows in COPY's text format. Each chunk ends with a whole row."""
    chunk = bytearray()
    with session.cursor().copy(_copy_statement(session, table, "TO STDOUT")) as copy:
        for row in copy:
            chunk += row
            if len(chunk) >= CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
    if chunk:
        yield bytes(chunk)


def _encrypt(chunk: bytes) -> str:
    return encrypt(b64encode(zlib.compress(chunk, 1)).decode())


def _copy_statement(session: Session, table: RelationKey, direction: str) -> sql.Composed:
    """Return a COPY statement in the server's encoding, because not every value can be converted."""
    encoding = session.info.parameter_status("server_encoding")
    return sql.SQL("COPY {} {} (ENCODING {})").format(sql.Identifier(*table), sql.SQL(direction), encoding)


@contextmanager
def _fixed_money_format(session: Session) -> Iterator[None]:
    """Use one format for money in the block. After an error, the rollback resets it."""
    ((previous,),) = session.execute("SHOW lc_monetary")
    session.execute("SET LOCAL lc_monetary = 'C'")
    yield
    session.execute("SELECT set_config('lc_monetary', %s, true)", [previous])


def _key(journal: RelationKey, part: str) -> RelationKey:
    """Return a name that matches `undo_names.TABLE_NAME`. No undo table has the number 0."""
    schema, name = journal
    return schema, f"{name}_0_0_{part}"


def _statement(text: str, journal: RelationKey, **values: str) -> sql.Composed:
    names = {part: sql.Identifier(*_key(journal, part)) for part in ("loaded", "source", "copy")}
    return sql.SQL(text).format(**names, **values)
