"""Find what the triggers and rules of a database read and write.

PostgreSQL does not record that, so this reads a function's source and that of the functions that it calls. It
misses a name that is put together at run time, and functions in compiled languages.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from functools import lru_cache, partial
from typing import NamedTuple

from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name

# ruff: noqa: S608  the queries are built from constants

type ByName[Found] = dict[str, dict[str, list[Found]]]  # What each name stands for in each schema.

# The bits of pg_trigger.tgtype.
ON_INSERT = 4
ON_DELETE = 8
ON_UPDATE = 16

# The root of a partition c, or else c. pg_partition_root() takes no lock.
ROOT = f"""LATERAL (
    SELECT r.oid::bigint, {name_bytes("nspname")} AS schema, {name_bytes("r.relname")} AS name
    FROM pg_class r JOIN pg_namespace n ON n.oid = r.relnamespace
    WHERE r.oid = COALESCE(pg_partition_root(c.oid), c.oid)) AS root"""
# Unlike pg_trigger, pg_depend keeps its xmin when a trigger is disabled or enabled. Printing a rule waits for
# locks on its tables, so only the rules that name certain tables are read.
TRIGGERS = f"""
WITH found (kind, catalog, oid, xmin, name, relid, events, source, arguments, columns) AS (
    SELECT 'trigger', t.tableoid, t.oid, t.xmin, tgname, tgrelid, tgtype::int, prosrc, tgargs,
        ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = tgrelid AND attnum = ANY (tgattr))
    FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid
    WHERE tgparentid = 0 AND NOT tgisinternal AND tgenabled IN ('O', 'A') AND tgname <> 'repack_trigger'
    UNION ALL SELECT 'rule', tableoid, oid, xmin, rulename, ev_class,
        CASE ev_type WHEN '2' THEN {ON_UPDATE} WHEN '3' THEN {ON_INSERT} ELSE {ON_DELETE} END,
        substring(pg_get_ruledef(oid) FROM ' TO .*'), '', '{{}}'
    FROM pg_rewrite WHERE ev_type <> '1' AND ev_enabled IN ('O', 'A') AND oid IN (
        SELECT objid FROM pg_depend WHERE classid = 'pg_rewrite'::regclass
        AND COALESCE(pg_partition_root(refobjid), refobjid) = ANY (%s::oid[]))
)
SELECT root.*, {name_bytes("f.source")}, f.arguments, f.kind, {name_bytes("f.name")}, f.events, f.columns,
    (SELECT min(age(d.xmin)) FROM pg_depend d WHERE (classid, objid) = (f.catalog, f.oid)), age(f.xmin)
FROM found f JOIN pg_class c ON c.oid = f.relid AND relkind IN ('r', 'p'), {ROOT} ORDER BY f.name
"""
FUNCTIONS = f"""
SELECT {name_bytes("nspname")}, {name_bytes("proname")},
    {name_bytes("COALESCE(pg_get_function_sqlbody(p.oid), prosrc)")}
FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
WHERE p.oid >= 16384 AND lanname NOT IN ('c', 'internal') AND {name_bytes("proname")} = ANY (%s)
"""
# The tables and materialized views with these names. A view stands for those that it reads.
RELATIONS = f"""
WITH RECURSIVE named (schema, name, oid, kind) AS (
    SELECT nspname, relname, c.oid, relkind FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE {name_bytes("relname")} = ANY (%s) AND relpersistence <> 't' AND c.oid >= 16384
    UNION SELECT schema, name, c.oid, relkind FROM named
    JOIN pg_rewrite w ON kind = 'v' AND ev_class = named.oid
    JOIN pg_depend ON (classid, objid, refclassid) = (w.tableoid, w.oid, 'pg_class'::regclass)
    JOIN pg_class c ON c.oid = refobjid
)
SELECT {name_bytes("c.schema")}, {name_bytes("c.name")}, root.* FROM named c, {ROOT}
WHERE c.kind IN ('r', 'p', 'm')
"""

NAME = r'(?:"[^"]+"|[\w$]+)'
TARGET = rf"\s+(?:ONLY\s+)?(?:(?P<schema>{NAME})\.)?(?P<name>{NAME})"
_pattern = partial(re.compile, flags=re.IGNORECASE | re.DOTALL)
COMMENT = _pattern(r"--[^\n]*|/\*.*?\*/")
CALL = _pattern(rf"(?:({NAME})\.)?({NAME})\s*\(")
WRITE = _pattern(rf"\b(?:(?:INSERT|MERGE)\s+INTO|UPDATE|DELETE\s+FROM){TARGET}(?=(?P<rest>[^;]*))")
REFRESH = _pattern(rf"\bREFRESH\s+MATERIALIZED\s+VIEW(?:\s+CONCURRENTLY)?{TARGET}")
READ = _pattern(rf"\b(?:FROM|JOIN){TARGET}(?=(?P<rest>.*?)(?:\bTHEN\b|$))")
STRING = _pattern(r"'[^']*'")
INSERT = _pattern(r"\bINSERT\b")
ROW_VALUE = _pattern(r"\b(?:NEW|OLD)\.|\$[0-9]")
AGGREGATE = _pattern(r"\b(?:count|sum)\s*\(")
REFUSAL = _pattern(r"\bRAISE\b(?!\s+(?:DEBUG|LOG|INFO|NOTICE|WARNING)\b)|\bASSERT\b")
SET_CLAUSE = _pattern(r"\bSET\b(.*)")
NOW = r"(?:timezone\s*\([^,]*,\s*)?\(?(?:now\s*\(|\w+_timestamp\b)"
# Setting a column to the current time keeps no total.
SET_COLUMNS = _pattern(rf"(?:^|,)\s*({NAME}|\([^()]*\))\s*=(?!\s*{NOW})")
ASSIGNMENT = _pattern(rf"(?:;|\b(?:BEGIN|THEN|ELSE|LOOP))\s*NEW\.({NAME})\s*:?=|\bINTO\s+NEW\.({NAME})")


class Relation(NamedTuple):
    """A table or a materialized view. A partition counts as its root."""

    oid: int
    key: RelationKey

    @property
    def name(self) -> str:
        return qualified_name(self.key)


class _Use(Enum):
    WRITES_ROWS = auto()
    KEEPS_TOTALS = auto()
    REFRESHES = auto()
    CHECKS = auto()


class _Mention(NamedTuple):
    """A relation as the code names it. `schema` may be empty."""

    use: _Use
    schema: str
    name: str
    columns: frozenset[str] = frozenset()


class _Code(NamedTuple):
    words: frozenset[str]
    derived: frozenset[str]
    mentions: list[_Mention]


@dataclass
class Trigger:
    """An enabled trigger or rule. `columns` are those of UPDATE OF, and `words` all names in its code.

    - `age`, `state_age`: the ages of the transactions that created it and that last enabled it.
    - `derived`: the columns that it assigns in NEW.
    - `totals`: the columns that it updates, by table.
    - `logs`: the tables in which it inserts or deletes rows.
    - `views`: the materialized views that it refreshes.
    - `checked`: the tables that it reads to decide whether to reject a row.
    """

    table: Relation
    kind: str
    name: str
    events: int
    columns: list[str]
    age: int
    state_age: int
    words: frozenset[str]
    derived: frozenset[str]
    totals: dict[Relation, set[str]]
    logs: list[Relation]
    views: list[Relation]
    checked: list[Relation]

    def __str__(self) -> str:
        return f"The {self.kind} {self.name} of {self.table.name}"


def read_triggers(session: Session, roots: Iterable[int]) -> list[Trigger]:
    """Return the enabled triggers of all tables, and the rules that concern the tables `roots`."""
    rows = session.execute(TRIGGERS, [list(roots)]).fetchall()
    if not rows:
        return []
    functions = _read_functions(session, {decode_name(row[3]) for row in rows})
    codes = []
    names: set[str] = set()
    for _, schema, _, source, arguments, *_ in rows:
        text = _with_called_functions(COMMENT.sub(" ", decode_name(source)), decode_name(schema), functions)
        codes.append(_read_code(text, decode_name(arguments)))
        names.update(mention.name for mention in codes[-1].mentions)
    relations = _find_relations(session, names)
    triggers = []
    for (oid, schema, table, _, _, kind, name, *facts), code in zip(rows, codes, strict=True):
        used: dict[_Use, dict[Relation, set[str]]] = {use: defaultdict(set) for use in _Use}
        for mention in code.mentions:
            for relation in _resolve(mention.schema, decode_name(schema), relations[mention.name]):
                used[mention.use][relation] |= mention.columns
        events, columns, age, state_age = facts
        trigger = Trigger(
            Relation(oid, (decode_name(schema), decode_name(table))),
            kind,
            decode_name(name),
            events,
            columns,
            age,
            state_age,
            code.words,
            code.derived,
            totals=dict(used[_Use.KEEPS_TOTALS]),
            logs=list(used[_Use.WRITES_ROWS]),
            views=list(used[_Use.REFRESHES]),
            checked=list(used[_Use.CHECKS]),
        )
        triggers.append(trigger)
    return triggers


def _read_functions(session: Session, sources: Iterable[str]) -> ByName[str]:
    """Return the code of the functions that these sources may call, directly or not."""
    functions: ByName[str] = {}
    code = ";".join(sources)
    while called := {name for _, name in _calls(code)} - functions.keys():
        functions |= {name: defaultdict(list) for name in called}
        found = set()
        for schema, name, source in session.execute(FUNCTIONS, [_encoded(called)]):
            body = COMMENT.sub(" ", decode_name(source))
            functions[decode_name(name)][decode_name(schema)].append(body)
            found.add(body)
        code = ";".join(found)
    return functions


@lru_cache(maxsize=256)  # With a schema per tenant, many triggers have the same code.
def _calls(code: str) -> set[tuple[str, str]]:
    return {(_unquoted(schema), _unquoted(name)) for schema, name in CALL.findall(code)}


def _encoded(names: Iterable[str]) -> list[bytes]:
    return [name.encode(errors="replace") for name in names]


@lru_cache(maxsize=256)
def _read_code(code: str, argument_text: str) -> _Code:
    arguments = argument_text.split("\0")[:-1]
    derived = {_unquoted(first or second) for first, second in ASSIGNMENT.findall(code)}
    if code.startswith("tsvector_update_trigger"):
        derived.add(arguments[0])
    mentions = list(_mentions(code))
    for argument in arguments:  # A shared function often gets its table's name, for format().
        mentions += _mentions(re.sub(r"%[Is]\b", argument.replace("\\", ""), code))
    return _Code(frozenset([*_names(code), *arguments]), frozenset(derived), mentions)


def _with_called_functions(code: str, own_schema: str, functions: ByName[str]) -> str:
    seen: set[tuple[str, str]] = set()
    while called := _calls(code) - seen:
        seen |= called
        for schema, name in sorted(called):
            code = ";".join([code, *_resolve(schema, own_schema, functions.get(name, {}))])
    return code


def _mentions(code: str) -> Iterator[_Mention]:
    for found in WRITE.finditer(code):
        if clause := SET_CLAUSE.search(found["rest"]):
            if columns := _names(" ".join(SET_COLUMNS.findall(clause[1]))):
                yield _mention(_Use.KEEPS_TOTALS, found, columns)
        else:
            yield _mention(_Use.WRITES_ROWS, found)
    for found in REFRESH.finditer(code):
        yield _mention(_Use.REFRESHES, found)
    if REFUSAL.search(code):
        for statement in STRING.sub("''", code).split(";"):
            yield from _checks(statement)


def _checks(statement: str) -> Iterator[_Mention]:
    """Yield the tables whose rows a statement compares with the trigger's row, or adds up."""
    if INSERT.search(statement):  # A log may look up its user.
        return
    for found in READ.finditer(statement):
        if ROW_VALUE.search(found["rest"]) or AGGREGATE.search(statement):
            yield _mention(_Use.CHECKS, found)


def _mention(use: _Use, found: re.Match[str], columns: Iterable[str] = ()) -> _Mention:
    return _Mention(use, _unquoted(found["schema"] or ""), _unquoted(found["name"]), frozenset(columns))


def _names(code: str) -> list[str]:
    return [_unquoted(name) for name in re.findall(NAME, code)]


def _unquoted(name: str) -> str:
    return name[1:-1] if name.startswith('"') else name.lower()


def _find_relations(session: Session, names: Iterable[str]) -> ByName[Relation]:
    found: ByName[Relation] = defaultdict(lambda: defaultdict(list))
    for schema, name, oid, root_schema, root_name in session.execute(RELATIONS, [_encoded(names)]):
        root = Relation(oid, (decode_name(root_schema), decode_name(root_name)))
        found[decode_name(name)][decode_name(schema)].append(root)
    return found


def _resolve[Found](given: str, own_schema: str, by_schema: Mapping[str, list[Found]]) -> list[Found]:
    """The application's search_path is unknown, so look beside the trigger's table first."""
    for schema in [given] if given else [own_schema, "public", *by_schema]:
        if schema in by_schema:
            return by_schema[schema]
    return []
