"""Reading a transaction's rows from a server that was recovered to just before or just after its commit."""

from __future__ import annotations

import shutil
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from psycopg import sql

from jobs.host import scratch
from jobs.pgtools.connection.session import Session, decode_name, name_bytes
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.missing_rows import find_missing_rows
from jobs.pgtools.undo_names import is_not_undo
from jobs.pitr.recovery.reading import APPLICATION_NAME, roll_back_prepared
from jobs.pitr.recovery.temporary_server import TemporaryServer
from jobs.processors.base import JobFailed
from jobs.repair.transaction import catalogs
from jobs.repair.transaction.positions import find_positions
from jobs.repair.transaction.refusals import DEFINITIONS, LARGE_OBJECTS, Irreversible
from jobs.restore.rows.changes import TEXT_SETTINGS, ChangedColumn, Side, TableChanges
from jobs.util.text import pluralize

# Text is neither converted nor checked, and arrives as bytes. The source's event triggers must not run.
SETUP = f"""
{TEXT_SETTINGS}; SET client_encoding = SQL_ASCII; SET work_mem = '64MB'; SET constraint_exclusion = off;
SET session_replication_role = replica;
UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtenabled IN ('A', 'R');
CREATE SCHEMA {{schema}}; SET search_path = {{schema}};
CREATE UNLOGGED TABLE xids AS SELECT unnest({{xids}}::xid[]) AS xid;
CREATE UNLOGGED TABLE files AS
SELECT file COLLATE "C", relation::oid, coalesce(pg_partition_root(relation), relation)::oid AS root
FROM unnest({{files}}::text[]) AS file, pg_filenode_relation(
    CASE WHEN starts_with(file, '0/') THEN 1664 ELSE 0 END, split_part(file, '/', 2)::oid) AS relation;
ANALYZE xids, files
"""  # noqa: S608
# OIDs below 16384 belong to PostgreSQL itself. TOAST values are read through the rows that point to them.
RELATIONS = f"""
SELECT {name_bytes("file")}, relation::bigint, root::bigint, {name_bytes("c.relkind")}, relation < 16384,
    NOT ({is_not_undo("r.relname")}), {name_bytes("n.nspname")}, {name_bytes("r.relname")}
FROM files LEFT JOIN pg_class c ON c.oid = relation LEFT JOIN pg_class r ON r.oid = root
    LEFT JOIN pg_namespace n ON n.oid = r.relnamespace
WHERE c.relkind IS DISTINCT FROM 't' ORDER BY root, relation
"""  # noqa: S608
# The planner would evaluate functions in the expressions of indexes and statistics, as a superuser. Indexes
# may also be in another order than this worker's locales, or need a library.
HIDE_EXPRESSIONS = """
UPDATE pg_class SET relhasindex = false WHERE oid IN (SELECT relation FROM files) AND oid >= 16384
    AND relkind = 'r';
UPDATE pg_statistic_ext SET stxrelid = 0 WHERE stxrelid IN (SELECT relation FROM files)
"""
STORED = (
    "FROM pg_attribute WHERE attrelid = %(root)s AND attnum > 0 AND NOT attisdropped AND attgenerated = ''"
)
COLUMNS = f"""
SELECT {name_bytes("attname")}, {name_bytes("format_type(atttypid, atttypmod)")}, attnum
{STORED} ORDER BY attnum
"""
# The server completes this, because names may be in any encoding. OFFSET forces a lookup of each position.
COPY = """
COPY (
    SELECT p.lsn - '0/0'%s FROM positions p,
        LATERAL (SELECT xmin, * FROM ONLY %s WHERE ctid = p.tid OFFSET 0) t
    WHERE p.file = %L AND (NOT %s OR t.xmin IN (TABLE xids))
) TO %L (ENCODING %L)
"""
COPY_STATEMENT = f"""
SELECT format(%(copy)s, string_agg(', t.' || quote_ident(attname), '' ORDER BY attnum),
    %(relation)s::oid::regclass, %(file)s::text, %(is_new)s::text, %(path)s::text, getdatabaseencoding())
{STORED}
"""


class Relation(NamedTuple):
    """A file that the transaction wrote to. `schema` and `name` are those of `root`."""

    file: str
    oid: int | None
    root: int
    kind: str
    is_catalog: bool
    is_undo: bool
    schema: str
    name: str


@dataclass
class RowReader:
    """Reads each side's rows into `folder`, as files that `path` names, and collects what it learns.

    `steps` is the output of `Steps`, which wrote to `files`. `tables` has those with rows on either side, by
    OID. `definitions` has the difference between the two sides' `definitions_digest`, by catalog.
    """

    steps: Path
    files: Collection[str]
    xids: Collection[int]
    folder: Path
    tables: dict[int, TableChanges] = field(default_factory=dict)
    definitions: dict[str, int] = field(default_factory=dict)
    unlogged: list[str] = field(default_factory=list)
    encoding: str = ""

    def path(self, oid: int, side: Side) -> Path:
        return self.folder / f"table-{oid}.{side}"

    def read(self, server: TemporaryServer, database: str, side: Side) -> None:
        """Read one side, and leave the server as it was. After an error, the call can be repeated.

        Raise `Irreversible`, `JobFailed`, `PgToolsError`, `psycopg.Error` or `OSError`.
        """
        for path in self.folder.glob(f"*.{side}"):
            path.unlink()
        with server.login.replace_database(database).connect(server.folder, APPLICATION_NAME) as session:
            roll_back_prepared(session)
            self.encoding = session.info.parameter_status("server_encoding") or ""
            self.unlogged = list(find_missing_rows(session, DumpFlags(), in_recovery=True).unlogged)
            with (
                session.transaction(force_rollback=True),
                scratch.guard_free_space(self.folder, session.cancel),
            ):
                self._read(session, server, side)

    def _read(self, session: Session, server: TemporaryServer, side: Side) -> None:
        values = {"xids": [str(xid) for xid in self.xids], "files": list(self.files)}
        session.execute(sql.SQL(SETUP).format(schema=sql.Identifier(server.role), **values))
        relations = [Relation._make(map(_decoded, row)) for row in session.execute(RELATIONS)]
        for relation in relations:
            _require_reversible(relation)
        relations = [each for each in relations if not (each.is_catalog and each.name in catalogs.IGNORED)]
        counts = find_positions(session, self.steps, [each.file for each in relations], side)
        digests = {
            each.name: catalogs.definitions_digest(session, each.schema, each.name, each.file)
            for each in relations
            if each.is_catalog
        }
        session.execute(HIDE_EXPRESSIONS)
        for relation in relations:
            if not relation.is_catalog and relation.file in counts:
                self._describe(session, relation)
                self._copy(session, relation, side, counts[relation.file], server.folder / "rows")
        for name, digest in digests.items():
            self.definitions[name] = self.definitions.get(name, 0) + (digest if side == "new" else -digest)

    def _describe(self, session: Session, relation: Relation) -> None:
        if relation.root not in self.tables:
            rows = session.execute(COLUMNS, {"root": relation.root})
            columns = [ChangedColumn(*map(_decoded, row)) for row in rows]
            self.tables[relation.root] = TableChanges(
                (relation.schema, relation.name), columns, oid=relation.root
            )
        partitions = self.tables[relation.root].partitions
        if relation.oid and relation.oid != relation.root and relation.oid not in partitions:
            partitions.append(relation.oid)

    def _copy(self, session: Session, relation: Relation, side: Side, expected: int, spool: Path) -> None:
        """Append a relation's rows to its root's file. New rows must have one of the transaction's IDs."""
        parameters = {
            "copy": COPY,
            "root": relation.root,
            "relation": relation.oid,
            "file": relation.file,
            "is_new": side == "new",
            "path": str(spool),
        }
        ((statement,),) = session.execute(COPY_STATEMENT, parameters)
        if (found := session.execute(statement).rowcount) != expected:
            raise JobFailed(
                f"The WAL has {pluralize(expected, f'{side} row')} of the transaction in "
                f"{relation.schema}.{relation.name}, but the recovered server has {found:,}. The base backup "
                "or the source's files may be corrupt."
            )
        with spool.open("rb") as rows, self.path(relation.root, side).open("ab") as output:
            shutil.copyfileobj(rows, output)
        spool.unlink()


def _decoded(value: Any) -> Any:
    return decode_name(value) if isinstance(value, bytes) else value


def _require_reversible(relation: Relation) -> None:
    if relation.oid is None:  # The transaction itself created the file.
        raise Irreversible(DEFINITIONS)
    if relation.is_catalog and relation.name in catalogs.LARGE_OBJECTS:
        raise Irreversible(LARGE_OBJECTS)
    if relation.kind == "m":
        raise Irreversible(f"refreshed the materialized view {relation.schema}.{relation.name}")
    if relation.is_undo:
        raise Irreversible("changed the rows that pgbr keeps for Undo")
