"""Catalog queries about the target database. The session's search_path must be empty."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from psycopg import sql

from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

RELATION, OWNED = "relation", "owned"
# For each kind of archive entry that can be looked up, the group of OBJECTS that holds it.
GROUPS = {
    **dict.fromkeys(("TABLE", "FOREIGN TABLE", "VIEW", "MATERIALIZED VIEW", "SEQUENCE", "INDEX"), RELATION),
    **dict.fromkeys(("CONSTRAINT", "FK CONSTRAINT", "CHECK CONSTRAINT"), "constraint"),
    **dict.fromkeys(("FUNCTION", "PROCEDURE", "AGGREGATE"), "function"),
    **dict.fromkeys(("TYPE", "DOMAIN"), "type"),
    **{
        kind: kind.lower()
        for kind in ("SCHEMA", "EXTENSION", "TRIGGER", "POLICY", "RULE", "STATISTICS", "PUBLICATION")
    },
    "PUBLICATION TABLE": "publication table",
}
# Every object, named as pg_dump names its archive entry.
OBJECTS = f"""
WITH t AS (SELECT oid, relnamespace, relname, relowner FROM pg_class), o(kind, namespace, name) AS (
    SELECT 'relation', relnamespace, relname::text FROM t
    UNION ALL SELECT 'owned', relnamespace, relname FROM t WHERE pg_has_role(relowner, 'USAGE')
    UNION ALL SELECT 'constraint', relnamespace, relname || ' ' || conname
        FROM t JOIN pg_constraint ON conrelid = t.oid
    UNION ALL SELECT 'trigger', relnamespace, relname || ' ' || tgname
        FROM t JOIN pg_trigger ON tgrelid = t.oid
    UNION ALL SELECT 'policy', relnamespace, relname || ' ' || polname
        FROM t JOIN pg_policy ON polrelid = t.oid
    UNION ALL SELECT 'rule', relnamespace, relname || ' ' || rulename
        FROM t JOIN pg_rewrite ON ev_class = t.oid
    UNION ALL SELECT 'publication table', relnamespace, pubname || ' ' || relname
        FROM t JOIN pg_publication_rel ON prrelid = t.oid JOIN pg_publication p ON p.oid = prpubid
    UNION ALL SELECT 'function', pronamespace, proname || '(' || oidvectortypes(proargtypes) || ')'
        FROM pg_proc
    UNION ALL SELECT 'type', typnamespace, typname FROM pg_type
    UNION ALL SELECT 'statistics', stxnamespace, stxname FROM pg_statistic_ext
    UNION ALL SELECT 'schema', 0, nspname FROM pg_namespace
    UNION ALL SELECT 'extension', 0, extname FROM pg_extension
    UNION ALL SELECT 'publication', 0, pubname FROM pg_publication
)
SELECT kind, COALESCE({name_bytes("n.nspname")}, ''), {name_bytes("name")}
FROM o LEFT JOIN pg_namespace n ON n.oid = o.namespace
WHERE n.nspname IS NULL OR n.nspname !~ '^pg_'
"""  # noqa: S608
TABLE = """
SELECT c.oid::bigint, n.nspname::text, c.relname::text, c.relkind::text, pg_get_userbyid(c.relowner)::text,
    pg_has_role(c.relowner, 'USAGE'), c.relforcerowsecurity
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {} ORDER BY 2, 3
"""
NAMED = "(n.nspname, c.relname) IN (SELECT * FROM unnest(%s::name[], %s::name[]))"
# pg_partition_tree() and pg_publication_tables take locks, which a pre-flight check must not wait for.
# With IN instead of an array, the server would read all of pg_class.
PARTITIONS = """c.oid = ANY (ARRAY(WITH RECURSIVE tree(id) AS (
    SELECT unnest(%s::oid[]) UNION SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id
    WHERE (SELECT relispartition FROM pg_class WHERE oid = inhrelid)) SELECT id FROM tree))"""
INHERITING = """NOT c.relispartition AND c.relpersistence <> 't' AND c.oid IN (WITH RECURSIVE tree(id) AS (
    SELECT inhrelid FROM pg_inherits WHERE inhparent = ANY (%s::oid[])
    UNION SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) SELECT id FROM tree)"""
WITH_ANCESTORS = """c.oid IN (WITH RECURSIVE line(id) AS (
    SELECT unnest(%s::oid[]) UNION SELECT inhparent FROM line JOIN pg_inherits ON inhrelid = id
    JOIN pg_class p ON p.oid = inhrelid AND p.relispartition) SELECT id FROM line)"""
REFERENCING = "c.oid IN (SELECT conrelid FROM pg_constraint WHERE confrelid = ANY (%s::oid[]))"
DEPENDING = """c.oid IN (
    SELECT COALESCE(r.ev_class, k.conrelid) FROM pg_depend d
    LEFT JOIN pg_rewrite r ON d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid
    LEFT JOIN pg_constraint k ON d.classid = 'pg_constraint'::regclass AND k.oid = d.objid
    WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (%s::oid[]))"""
COLUMNS = """
SELECT a.attname::text, format_type(a.atttypid, a.atttypmod), a.attgenerated::text,
    t.typnamespace = 'pg_catalog'::regnamespace, a.attidentity = 'a'
FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
WHERE a.attrelid = %s AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum
"""
# For a publication of all tables, pg_publication_rel lists the excluded ones, which are never partitions.
PUBLICATIONS = """
SELECT pubname::text FROM pg_publication p,
    LATERAL (SELECT ARRAY(SELECT prrelid FROM pg_publication_rel WHERE prpubid = p.oid)) AS r (listed)
WHERE CASE WHEN NOT puballtables THEN listed && %(oids)s::oid[]
    ELSE cardinality(%(oids)s::oid[]) = 0 OR EXISTS (
        SELECT FROM unnest(%(oids)s::oid[]) id WHERE COALESCE(pg_partition_root(id), id) <> ALL (listed)) END
"""
SCHEMA_PUBLICATIONS_SINCE = 150000
SCHEMA_PUBLICATIONS = """OR p.oid IN (SELECT pnpubid FROM pg_publication_namespace
    JOIN pg_namespace n ON n.oid = pnnspid WHERE n.nspname = ANY (%(schemas)s))"""
# From version 19 on, any logical slot raises the level, whatever wal_level says.
WAL_LEVEL = "COALESCE(current_setting('effective_wal_level', true), current_setting('wal_level'))"
# A standby can have logical slots too, which the primary does not show.
MAY_BE_DECODED = f"""
SELECT EXISTS (SELECT FROM pg_publication)
OR EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database())
OR {WAL_LEVEL} = 'logical'
    AND EXISTS (SELECT FROM pg_stat_replication WHERE application_name !~ '^pgbr')
"""  # noqa: S608
EVENT_TRIGGERS = "SELECT evtname::text FROM pg_event_trigger WHERE evtenabled IN ('O', 'A') ORDER BY 1"
MAY_CREATE = f"""
SELECT has_database_privilege(current_database(), 'CREATE'),
    ARRAY(SELECT {name_bytes("nspname")} FROM pg_namespace WHERE has_schema_privilege(oid, 'CREATE'))
"""  # noqa: S608


@dataclass(frozen=True)
class Table:
    """A relation of the target. `kind` is its relkind; `owned` means that the current role may alter it."""

    oid: int
    schema: str
    name: str
    kind: str
    owner: str
    owned: bool
    forces_row_security: bool = field(default=False, compare=False)  # Jobs suspend this for a while.

    @property
    def key(self) -> RelationKey:
        return self.schema, self.name

    @property
    def identifier(self) -> sql.Identifier:
        return sql.Identifier(self.schema, self.name)


@dataclass(frozen=True)
class LiveColumn(DeclaredColumn):
    """A column of the target. `generated` only tells whether it is generated, not from which expression."""

    built_in: bool = True
    always_identity: bool = False


class ExistingObjects:
    """A snapshot of the target's object names, for checking whether an archive entry exists there."""

    def __init__(self, session: Session) -> None:
        self._names = {_lookup_key(*map(decode_name, row)) for row in session.execute(OBJECTS)}

    def has(self, group: str, schema: str, name: str) -> bool:
        return _lookup_key(group, schema, name) in self._names

    def add(self, group: str, schema: str, name: str) -> None:
        """Record an object that was created since the snapshot."""
        self._names.add(_lookup_key(group, schema, name))

    def lacks(self, entry: Entry) -> bool:
        """Return whether the object of an archive entry is missing from the target database.

        Kinds that cannot be looked up return False.
        """
        return entry.kind in GROUPS and not self.has(GROUPS[entry.kind], entry.schema, entry.name)


def _lookup_key(group: str, schema: str, name: str) -> tuple[str, str, str]:
    """Return the key that matches an object's name in an archive with its name in the target.

    The quotes that --quote-all-identifiers adds to argument types are removed.
    """
    return group, schema, name.replace('"', "").replace("(*)", "()") if group == "function" else name


def find_tables(session: Session, keys: Collection[RelationKey]) -> list[Table]:
    """Return those of the named relations that exist."""
    return _query_tables(session, NAMED, [schema for schema, _ in keys], [name for _, name in keys])


def tables_by_oid(session: Session, oids: Iterable[int]) -> list[Table]:
    return _query_tables(session, "c.oid = ANY (%s::oid[])", list(oids))


def with_partitions(session: Session, tables: Iterable[Table]) -> list[Table]:
    return _query_tables(session, PARTITIONS, [table.oid for table in tables])


def child_tables(session: Session, tables: Iterable[Table]) -> list[Table]:
    """Return the tables that inherit from one of these tables, at any level. Partitions do not count."""
    return _query_tables(session, INHERITING, [table.oid for table in tables])


def with_ancestors(session: Session, tables: Iterable[Table]) -> list[Table]:
    """Return these tables and the partitioned tables that they are partitions of, at any level."""
    return _query_tables(session, WITH_ANCESTORS, [table.oid for table in tables])


def referencing_tables(session: Session, tables: Iterable[Table]) -> list[Table]:
    """Return the tables and partitions that have a foreign key to one of these tables."""
    return _query_tables(session, REFERENCING, [table.oid for table in tables])


def dependent_relations(session: Session, tables: Iterable[Table]) -> list[Table]:
    """Return the views and tables whose definition or foreign key refers to one of these tables."""
    return _query_tables(session, DEPENDING, [table.oid for table in tables])


def reading_views(session: Session, tables: Iterable[Table]) -> set[Table]:
    """Return the views that read one of these tables, directly or through other views."""
    views: set[Table] = set()
    pending = set(tables)
    while pending:
        pending = {one for one in dependent_relations(session, pending) if one.kind in ("v", "m")} - views
        views |= pending
    return views


def list_columns(session: Session, table: Table) -> list[LiveColumn]:
    return [LiveColumn(*row) for row in session.execute(COLUMNS, [table.oid])]


def list_publications(session: Session, tables: Iterable[Table], schemas: Iterable[str]) -> list[str]:
    """Return the names of the publications that cover any given table or schema.

    Without `tables`, these are the publications that would cover a new table in one of the schemas.
    """
    query = PUBLICATIONS
    if session.info.server_version >= SCHEMA_PUBLICATIONS_SINCE:
        query += SCHEMA_PUBLICATIONS
    values = {"oids": [table.oid for table in tables], "schemas": list(schemas)}
    return [name for (name,) in session.execute(query, values)]


def may_be_decoded(session: Session) -> bool:
    """Return whether a subscriber, or the consumer of any logical slot, may receive a new table's rows."""
    return session.execute(MAY_BE_DECODED).fetchone() == (True,)


def list_event_triggers(session: Session) -> list[str]:
    return [name for (name,) in session.execute(EVENT_TRIGGERS)]


def get_create_privileges(session: Session) -> tuple[bool, list[str]]:
    """Return whether the current role may create schemas, and the schemas in which it may create tables."""
    ((in_database, schemas),) = session.execute(MAY_CREATE)
    return in_database, list(map(decode_name, schemas))


def _query_tables(session: Session, condition: str, *values: object) -> list[Table]:
    return [Table(*row) for row in session.execute(TABLE.format(condition), values)]
