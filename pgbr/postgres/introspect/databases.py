"""Listing of the databases on a server, as seen by the connected role."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import QueryFailed

MAX_DATABASES = 5000
MAX_NAME_BYTES = 255  # bytes; standard PostgreSQL allows 63
SIZES_SECONDS = 20
# Names are fetched as bytes, because they keep the encoding they were created with. Converting them to text
# could alter them or fail the whole query. datconnlimit -2 marks a database left invalid by an interrupted
# DROP DATABASE.
DATABASES_QUERY = rf"""
SELECT pg_catalog.replace(d.datname::pg_catalog.text, E'\\', E'\\\\')::pg_catalog.bytea,
    d.oid,
    d.datistemplate OR NOT d.datallowconn OR d.datconnlimit = -2,
    pg_catalog.has_database_privilege(d.oid, 'CONNECT'),
    pg_catalog.pg_has_role(d.datdba, 'USAGE')
FROM pg_catalog.pg_database d
ORDER BY d.datname
LIMIT {MAX_DATABASES + 1}
"""  # noqa: S608  constants
SIZES_QUERY = """
SELECT d.oid, pg_catalog.pg_database_size(d.oid)
FROM pg_catalog.pg_database d
WHERE d.oid = ANY(%s)
  AND (pg_catalog.has_database_privilege(d.oid, 'CONNECT')
       OR pg_catalog.pg_has_role('pg_read_all_stats', 'USAGE'))
"""


@dataclass(frozen=True)
class ListedDatabase:
    """A database found on a server.

    - `readable`: whether the name is valid UTF-8 and so can be used in a URL. Otherwise `name` contains
      escapes.
    - `closed`: whether it is a template or accepts no connections.
    - `size`: in bytes, or None if unknown.
    - `owned`: whether the role has the rights of the database's owner.
    """

    name: str
    readable: bool
    closed: bool
    may_connect: bool
    size: int | None = None
    owned: bool = False


def list_databases(conn: Session) -> list[ListedDatabase]:
    """Return all databases on the server, sorted by name, or raise `QueryFailed`."""
    try:
        with read_only_transaction(conn):
            found = conn.execute(DATABASES_QUERY).fetchall()
        if len(found) > MAX_DATABASES:
            raise QueryFailed(
                f"The server has more than {MAX_DATABASES} databases. Add the ones you need individually."
            )
        sizes = _read_sizes(conn, [oid for _, oid, closed, *_ in found if not closed])
        return [_parse_row(raw, sizes.get(oid), *switches) for raw, oid, *switches in found]
    except TypeError, ValueError:
        raise QueryFailed("The server's response is not valid for PostgreSQL. Check the address.") from None


def _read_sizes(conn: Session, oids: Sequence[Any]) -> dict[Any, Any]:
    """Return database sizes by OID.

    The server has to stat every file. Return {} if that times out or a database is dropped meanwhile.
    """
    try:
        with read_only_transaction(conn):
            conn.execute(f"SET LOCAL statement_timeout = '{SIZES_SECONDS}s'")
            return dict(conn.execute(SIZES_QUERY, [list(oids)]).fetchall())
    except QueryFailed:
        return {}


def _parse_row(raw: Any, size: Any, closed: Any, may_connect: Any, owned: Any) -> ListedDatabase:
    if not isinstance(raw, bytes) or not 0 < len(raw) <= MAX_NAME_BYTES or 0 in raw:
        raise TypeError("no name")
    if size is not None and not isinstance(size, int):
        raise TypeError("no size")
    try:
        name, readable = raw.decode(), True
    except UnicodeDecodeError:
        name, readable = raw.decode(errors="backslashreplace"), False
    return ListedDatabase(name, readable, bool(closed), bool(may_connect), size, bool(owned))
