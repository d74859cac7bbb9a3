"""The columns and constraints of live tables, with the SQL to compare rows by them.

The session's search_path must be empty. Expressions refer to columns without naming their table.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from psycopg import sql

from jobs.repair.engine.tables.partitions import MEMBERS, rows_by_table
from jobs.restore.tables.row_exchange import FORCED_ROW_SECURITY, suspended
from jobs.target.tables import foreign_keys, queries
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  the queries are built from constants

COLLATE = "CASE {0} WHEN 0 THEN '' ELSE ' COLLATE ' || {0}::regcollation::text END"
SOURCE = "CASE {0}.relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || {0}.oid::regclass::text"
SCOPE = "COALESCE(pg_get_partition_constraintdef({}), 'true')"
ROOT = "COALESCE(pg_partition_root({0}), {0})::oid"
ENFORCED = "to_jsonb(k) ->> 'conenforced' IS DISTINCT FROM 'false'"  # a column of PostgreSQL 18
# Whether a column of the table c is named after the table t, as issue_id or "issueId", without a foreign key.
# The first equality follows from the second. It can be hashed, so that not every pair of tables is compared.
REFERS_BY_NAME = """attname ~ '(_id|Id)$'
AND rtrim(lower(regexp_replace(attname, '(_id|Id)$', '')), 's') = rtrim(lower(t.relname), 's')
AND lower(regexp_replace(attname, '(_id|Id)$', '')) IN (lower(t.relname), rtrim(lower(t.relname), 's'))
AND NOT EXISTS (SELECT FROM pg_constraint WHERE contype = 'f' AND conrelid = c.oid AND attnum = ANY (conkey))
"""
# The type of the column a, followed by the base type of each domain. LIMIT forces an index lookup, where a
# join would read all types for every column.
TYPE_CHAIN = """
WITH RECURSIVE chain (oid, typmod, depth) AS (
    SELECT a.atttypid, a.atttypmod, 0
    UNION ALL SELECT typbasetype, typtypmod, depth + 1 FROM chain,
        LATERAL (SELECT * FROM pg_type WHERE oid = chain.oid AND typtype = 'd' LIMIT 1) AS domain)
"""
# The default d of the column a. Only a generated column needs its table, all of whose columns would be read.
DEFAULT = "pg_get_expr(d.adbin, CASE a.attgenerated WHEN '' THEN 0 ELSE d.adrelid END)"
COLUMNS = f"""
SELECT a.attname::text, format_type(a.atttypid, a.atttypmod), a.attnum, {COLLATE.format("a.attcollation")},
    CASE a.attgenerated WHEN '' THEN '' ELSE {DEFAULT} END, a.attidentity = 'a',
    t.typnamespace = 'pg_catalog'::regnamespace, a.attnotnull,
    a.atthasdef OR a.attidentity <> '' OR t.typdefaultbin IS NOT NULL,
    ({TYPE_CHAIN} SELECT format_type(oid, typmod) FROM chain ORDER BY depth DESC LIMIT 1),
    COALESCE({DEFAULT}, pg_get_expr(t.typdefaultbin, 0), ''),
    EXISTS (SELECT FROM regexp_matches(d.adbin::text, ':funcid ([0-9]+)', 'g') AS called
        WHERE (SELECT provolatile FROM pg_proc WHERE oid = called[1]::oid) = 'v'),
    EXISTS (SELECT FROM pg_constraint
        WHERE contype = 'f' AND conrelid = a.attrelid AND a.attnum = ANY (conkey)),
    t.typcategory = 'S'
FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
WHERE a.attrelid = root AND member = root AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum
"""
PARTITIONING_COLUMNS = """
SELECT attname::text FROM pg_partition_tree(%s::oid) JOIN pg_partitioned_table ON partrelid = relid
JOIN pg_attribute ON attrelid = relid AND attnum = ANY (partattrs)
"""
# ADD COLUMN stores the value of the existing rows with each partition, until that is rewritten.
STORED_DEFAULTS = """
SELECT array_agg(DISTINCT quote_literal(array_to_string(attmissingval, ''))) FILTER (WHERE atthasmissing),
    bool_or(relfilenode NOT IN (0, c.oid))
FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE attrelid = ANY (%s::oid[]) AND attname = %s
"""
# Equality is strategy 3 of a B-tree, which is the only kind of unique index.
INDEXES = f"""
SELECT ic.relname::text, {SOURCE.format("c")}, p.expressions, p.operators, p.collations,
    COALESCE(pg_get_expr(i.indpred, i.indrelid), 'true') || ' AND ' || {SCOPE.format("c.oid")},
    NOT i.indimmediate, to_jsonb(i) ->> 'indnullsnotdistinct' IS NOT DISTINCT FROM 'true',
    CASE WHEN c.oid = root AND i.indisvalid AND i.indpred IS NULL AND NOT i.indisexclusion AND p.not_null
        THEN p.names ELSE '{{}}' END,
    CASE WHEN i.indisexclusion THEN substring(pg_get_indexdef(ic.oid) FROM '.* (USING .*)') ELSE '' END
FROM pg_index i JOIN pg_class ic ON ic.oid = i.indexrelid JOIN pg_class c ON c.oid = i.indrelid
LEFT JOIN pg_constraint k ON (k.conrelid, k.conindid) = (member, i.indexrelid) AND k.contype <> 'f', LATERAL (
    SELECT array_agg(pg_get_indexdef(i.indexrelid, n, false) ORDER BY n) AS expressions,
        array_agg(format('OPERATOR(%%s.%%s)', o.oprnamespace::regnamespace, o.oprname) ORDER BY n)
            AS operators,
        array_agg({COLLATE.format("i.indcollation[n - 1]")} ORDER BY n) AS collations,
        array_agg(a.attname::text ORDER BY n) AS names, bool_and(a.attnotnull IS TRUE) AS not_null
    FROM generate_series(1, i.indnkeyatts) AS n JOIN pg_opclass oc ON oc.oid = i.indclass[n - 1]
    LEFT JOIN pg_amop m ON (m.amopfamily, m.amoplefttype, m.amoprighttype, m.amopstrategy)
        = (oc.opcfamily, oc.opcintype, oc.opcintype, 3)
    JOIN pg_operator o ON o.oid = COALESCE(k.conexclop[n], m.amopopr)
    LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[n - 1]) AS p
WHERE i.indrelid = member AND (member = root OR NOT ic.relispartition)
AND (i.indisunique OR i.indisexclusion) AND i.indisready
ORDER BY NOT i.indisprimary, ic.relname
"""
# A constraint that refers to the whole row or to a system column is left to the server.
CHECKS = f"""
SELECT k.conname::text, pg_get_expr(k.conbin, k.conrelid), {SCOPE.format("k.conrelid")},
    {foreign_keys.COLUMNS.format("conkey", "conrelid")}
FROM pg_constraint k WHERE k.contype = 'c' AND 0 < ALL (k.conkey) AND {ENFORCED}
AND k.conrelid = member AND (member = root OR k.coninhcount = 0)
UNION ALL
SELECT attname || ' NOT NULL', format('num_nulls(%%I) = 0', attname), 'true', ARRAY[attname::text]
FROM pg_attribute WHERE attrelid = root AND member = root AND attnum > 0 AND attnotnull
UNION ALL
SELECT d.name, format('(SELECT %%s FROM (SELECT %%I AS value) AS domain)', d.expression, attname), 'true',
    ARRAY[attname::text]
FROM pg_attribute a, LATERAL ({TYPE_CHAIN}
    SELECT conname::text, pg_get_expr(conbin, 0) FROM chain JOIN pg_constraint ON contypid = chain.oid
    WHERE contype = 'c'
    UNION ALL SELECT typname || ' NOT NULL', 'num_nulls(value) = 0' FROM chain JOIN pg_type USING (oid)
    WHERE typnotnull) AS d (name, expression)
WHERE attrelid = root AND member = root AND attnum > 0 AND NOT attisdropped
AND (SELECT typtype FROM pg_type WHERE oid = a.atttypid) = 'd'
"""
# A foreign key depends on the columns at both its ends, and only pg_depend has an index for the parent's.
FOREIGN_KEYS = f"""
SELECT k.conname::text, {foreign_keys.OPERATORS.format("conpfeqop")},
    ARRAY(SELECT {COLLATE.format("a.attcollation")} FROM unnest(k.confkey) WITH ORDINALITY AS u(number, place)
        JOIN pg_attribute a ON a.attrelid = k.confrelid AND a.attnum = u.number ORDER BY place),
    {ROOT.format("c.oid")}::bigint, c.oid::regclass::text, {SOURCE.format("c")}, {SCOPE.format("c.oid")},
    {foreign_keys.COLUMNS.format("conkey", "conrelid")},
    {ROOT.format("p.oid")}::bigint, p.oid::regclass::text, {SOURCE.format("p")}, {SCOPE.format("p.oid")},
    {foreign_keys.COLUMNS.format("confkey", "confrelid")},
    {foreign_keys.OPERATORS.format("conppeqop")}, k.confupdtype::text,
    to_jsonb(k) ->> 'conperiod' IS NOT DISTINCT FROM 'true'
FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid JOIN pg_class p ON p.oid = k.confrelid
WHERE k.contype = 'f' AND k.conparentid = 0 AND {ENFORCED}
AND k.oid = ANY (ARRAY(SELECT objid FROM {MEMBERS}, LATERAL (
    SELECT objid FROM pg_depend WHERE (refclassid, refobjid) = ('pg_class'::regclass, member)
    AND classid = 'pg_constraint'::regclass OFFSET 0) AS dependents
    WHERE {ROOT.format("root")} = root))
ORDER BY k.oid
"""
END = f"""
SELECT {ROOT.format("p.oid")}::bigint, p.oid::regclass::text, {SOURCE.format("p")}, {SCOPE.format("p.oid")}
FROM pg_class p WHERE p.oid = %s::regclass
"""
NO_ACTION, CASCADE = "a", "c"  # as in pg_constraint.confupdtype
RESTRICTED = f"""
SELECT oid::bigint, {ROOT.format("oid")}::bigint FROM pg_class
WHERE relforcerowsecurity AND row_security_active(oid)
"""


@dataclass(frozen=True)
class LiveColumn:
    """`collate` is a COLLATE clause with a leading space, or "". `generated` is its expression, or "".

    `base_type` is `type` without its domains. `default` is the expression of the column's default or its
    domain's, or "". An identity column `has_default` without such an expression. A volatile default calls a
    function such as gen_random_uuid().
    """

    name: str
    type: str
    number: int = 0
    collate: str = ""
    generated: str = ""
    always_identity: bool = False
    built_in: bool = False
    not_null: bool = False
    has_default: bool = False
    base_type: str = ""
    default: str = ""
    has_volatile_default: bool = False
    has_foreign_key: bool = False
    is_text: bool = False

    def is_generated_from(self, names: Iterable[str]) -> bool:
        """Return whether the column's expression may read one of these columns, as its text shows."""
        if not self.generated:
            return False
        words = [re.escape(name.replace('"', '""')) for name in names]
        return any(re.search(rf"(?<!\w){word}(?!\w)", self.generated) for word in words)


@dataclass(frozen=True)
class UniqueIndex:
    """A unique index or an exclusion constraint, which covers the rows of `source` that meet `condition`.

    `key` names its columns if they identify every row of the table, and is otherwise empty. `exclusion` is
    the definition of an exclusion constraint's index from USING on, or "".
    """

    name: str
    source: str
    expressions: list[str]
    operators: list[str]
    collations: list[str]
    condition: str
    deferrable: bool
    nulls_equal: bool
    key: list[str]
    exclusion: str


@dataclass(frozen=True)
class Check:
    """A CHECK or NOT NULL constraint on `columns`, which applies to the rows that meet `scope`."""

    name: str
    expression: str
    scope: str
    columns: list[str]


@dataclass(frozen=True)
class End:
    """A table at one end of a foreign key. If it is a partition, `scope` selects its rows among `root`'s."""

    root: int
    name: str
    source: str
    scope: str
    columns: list[str]


@dataclass(frozen=True)
class Reference:
    """A foreign key. `operators` compare a parent with a child, and `key_operators` two parents."""

    name: str
    operators: list[str]
    collations: list[str]
    child: End
    parent: End
    key_operators: Sequence[str] = ()
    on_update: str = NO_ACTION
    has_period: bool = False

    def matches(self, parent: str, child: str) -> str:
        """Return the condition that the row with the alias `child` refers to the row `parent`."""
        lefts, rights = qualified(parent, self.parent.columns), qualified(child, self.child.columns)
        return compare(lefts, self.operators, rights, self.collations)

    def same_key(self, one: str, other: str) -> str:
        """Return the condition that two parents have equal keys, such as 'Ann' and 'ann' in citext."""
        columns = self.parent.columns
        if self.has_period:  # Its operator only tests for an overlap.
            return same_text(one, other, columns)
        equal = compare(
            qualified(one, columns), self.key_operators, qualified(other, columns), self.collations
        )
        return f"(({equal}) IS TRUE OR {same_text(one, other, columns)})"


@dataclass(frozen=True)
class Description:
    """A live table. `identity` is its primary key, or else a unique index on NOT NULL columns, or None.

    `other_keys` are the single columns that also identify its rows. The `hidden` columns of a very wide
    table are missing from `columns`.
    """

    table: Table
    columns: list[LiveColumn]
    identity: UniqueIndex | None
    other_keys: Sequence[str] = ()
    hidden: frozenset[str] = frozenset()

    @property
    def name(self) -> str:
        return qualified_name(self.table.key)

    @property
    def key(self) -> list[str]:
        return self.identity.key if self.identity else []

    @property
    def quoted(self) -> str:
        return quoted(self.table.key)

    @property
    def source(self) -> str:
        """The table for a FROM clause, with its partitions but without inheriting tables."""
        return self.quoted if self.table.kind == "p" else f"ONLY {self.quoted}"

    def same_key(self, one: str, other: str) -> str:
        """Return the condition that the rows with these aliases have the same key, or false without one."""
        if self.identity is None:
            return "false"
        index = self.identity
        return compare(
            qualified(one, index.key), index.operators, qualified(other, index.key), index.collations
        )


def describe(session: Session, table: Table) -> Description:
    return describe_all(session, [table])[table.oid]


def describe_all(session: Session, tables: Sequence[Table]) -> dict[int, Description]:
    """Return the descriptions of tables by their OIDs."""
    columns = rows_by_table(session, COLUMNS, [table.oid for table in tables])
    indexes = _unique_indexes(session, tables)
    described = {}
    for table in tables:
        keys = [index for index in indexes[table.oid] if index.key]
        other_keys = [index.key[0] for index in keys[1:] if len(index.key) == 1]
        own_columns = [LiveColumn(*row) for row in columns[table.oid]]
        described[table.oid] = Description(table, own_columns, keys[0] if keys else None, other_keys)
    return described


def key_without_partitioning(session: Session, live: Description) -> list[str]:
    """Return the columns of the key that a move to another partition keeps, or none without partitions."""
    if live.table.kind != "p":
        return []
    partitioning = {name for (name,) in session.execute(PARTITIONING_COLUMNS, [live.table.oid])}
    return [name for name in live.key if name not in partitioning]


def filenodes_of(session: Session, oids: list[int]) -> list[int]:
    """Return the numbers of the files of these tables and their partitions."""
    query = f"SELECT relfilenode::bigint FROM pg_class WHERE {ROOT.format('oid')} = ANY (%s::oid[])"
    return [filenode for (filenode,) in session.execute(query, [oids])]


def stored_defaults(session: Session, oids: list[int], name: str) -> tuple[list[str], bool]:
    """Return the literals that ADD COLUMN gave the rows of these tables, and whether one was rewritten."""
    ((literals, was_rewritten),) = session.execute(STORED_DEFAULTS, [oids, name])
    return literals or [], bool(was_rewritten)


def unique_indexes(session: Session, table: Table) -> list[UniqueIndex]:
    return _unique_indexes(session, [table])[table.oid]


def _unique_indexes(session: Session, tables: Sequence[Table]) -> dict[int, list[UniqueIndex]]:
    found = {}
    for oid, rows in rows_by_table(session, INDEXES, [table.oid for table in tables]).items():
        found[oid] = [UniqueIndex(*row) for row in rows]
    return found


def constraints(session: Session, tables: Sequence[Table]) -> list[tuple[list[Check], list[UniqueIndex]]]:
    """Return the checks and the unique indexes of each table."""
    checks = rows_by_table(session, CHECKS, [table.oid for table in tables])
    indexes = _unique_indexes(session, tables)
    found = []
    for table in tables:
        found.append(([Check(*row) for row in checks[table.oid]], indexes[table.oid]))
    return found


def references(session: Session, tables: Iterable[Table]) -> list[Reference]:
    """Return the foreign keys from and to these tables and their partitions."""
    rows = session.execute(FOREIGN_KEYS, [[table.oid for table in tables]])
    return [Reference(row[0], row[1], row[2], End(*row[3:8]), End(*row[8:13]), *row[13:]) for row in rows]


def end_at(session: Session, table: str, columns: list[str]) -> End:
    """Return the end that a foreign key would have in a table, whose name is given as in SQL."""
    ((root, name, source, scope),) = session.execute(END, [table])
    return End(root, name, source, scope, columns)


def restricted_tables(session: Session, tables: Sequence[Table]) -> list[Table]:
    """Return the tables that force row security on the role, among these and their foreign keys' ends."""
    restricted = session.execute(RESTRICTED).fetchall()
    if not restricted:
        return []
    roots = {table.oid for table in tables}
    for key in references(session, tables):
        roots.update((key.child.root, key.parent.root))
    return queries.tables_by_oid(session, [oid for oid, root in restricted if root in roots])


def seeing_all_rows(session: Session, tables: Sequence[Table]) -> AbstractContextManager[None]:
    """Return a context in which the row security of `restricted_tables` hides no rows from their owner."""
    restricted = restricted_tables(session, tables)
    return suspended(session, restricted, FORCED_ROW_SECURITY) if restricted else nullcontext()


def quoted(key: tuple[str, str]) -> str:
    return ".".join(map(quote_identifier, key))


def column_list(names: Iterable[str]) -> str:
    return ", ".join(map(quote_identifier, names))


def text_array(texts: Iterable[str]) -> str:
    return f"ARRAY[{', '.join(map(sql.quote, texts))}]::text[]"


def names_where(conditions: Mapping[str, str]) -> str:
    """Return SQL for an array of the names whose condition is true."""
    names = [f"CASE WHEN {condition} THEN {sql.quote(name)} END" for name, condition in conditions.items()]
    return f"array_remove(ARRAY[{', '.join(names)}]::text[], NULL)"


def differing_names(one: str, other: str, names: Iterable[str]) -> str:
    """Return SQL for an array of those of the columns in which two rows differ."""
    return names_where({name: f"NOT {same_text(one, other, [name])}" for name in names})


def qualified(alias: str, names: Iterable[str]) -> list[str]:
    return [f"{alias}.{quote_identifier(name)}" for name in names]


def compare(
    lefts: Sequence[str], operators: Sequence[str], rights: Sequence[str], collations: Sequence[str]
) -> str:
    return " AND ".join(
        f"{left} {operator} {right}{collation}"
        for left, operator, right, collation in zip(lefts, operators, rights, collations, strict=True)
    )


def as_text(alias: str, names: Iterable[str]) -> str:
    """Return the text of some columns, which is never NULL and is equal only for identical values.

    Types such as json have no equality, and others ignore differences such as case or trailing zeros.
    """
    return f'ROW({", ".join(qualified(alias, names))})::text COLLATE "C"'


def same_text(one: str, other: str, names: Sequence[str]) -> str:
    return f"{as_text(one, names)} = {as_text(other, names)}"
