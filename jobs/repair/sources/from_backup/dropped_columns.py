"""Read from a dump how to recreate dropped columns and the objects that were dropped with them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import dropwhile, pairwise

from jobs.repair.engine.model.changes import DroppedColumn
from jobs.repair.engine.tables.catalog import quoted
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.restore.preflight.money import CONSTANT
from jobs.restore.tables.missing_objects import INDEXES, VIEWS, describe, index_key
from jobs.target.tables.queries import RELATION, ExistingObjects
from jobs.target.text_formats import DOLLARS
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn, column_options, table_constraints
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey, referenced_table
from pgbr.postgres.dumpfiles.archive.select import ATTACHED_KINDS
from pgbr.postgres.dumpfiles.archive.sql_tokens import Token, tokenize
from pgbr.postgres.dumpfiles.archive.toc import STATISTICS_DATA
from pgbr.util.text import format_names, quote_identifier

NAME = r'(?:(?:"[^"]*+")++|[^\s".]++)'
OPTIONS = re.compile(
    rf"(?:DEFAULT\s(?P<default>.*?))?\s*(?P<required>(?:CONSTRAINT {NAME} )?NOT NULL(?: NO INHERIT)?)?"
    rf"\s*(?:COLLATE (?P<collation>{NAME}\.{NAME}))?",
    re.DOTALL,
)
# pg_dump writes a column's storage, compression and statistics target after CREATE TABLE.
COLUMN_SETTING = re.compile(rf"^ALTER TABLE ONLY {NAME}\.{NAME} ALTER COLUMN ({NAME}) SET .*;$", re.MULTILINE)
# pg_dump builds each partition's index separately. Without ONLY, newer partitions get theirs too.
ONLY = re.compile(rf"\A(ALTER TABLE|CREATE (?:UNIQUE )?INDEX {NAME} ON) ONLY ")
SETS_DEFAULT = re.compile(rf"ALTER TABLE (?:ONLY )?{NAME}\.{NAME} ALTER COLUMN {NAME} SET DEFAULT ")
RESTORED_KINDS = INDEXES | {"CHECK CONSTRAINT", "FK CONSTRAINT", "STATISTICS"}
REPORTED_KINDS = VIEWS | {"TRIGGER", "POLICY", "RULE"}
DOT, OPEN = Token("sign", "."), Token("sign", "(")

ColumnKey = tuple[RelationKey, str]


class ColumnRecreation:
    """The statements for the `dropped` columns of each table, which is the root of its partitions.

    An object that uses several of them is listed with the last. `monetary` is the dump's lc_monetary.
    `entries` has the dump ids that the statements cover, each with its column.
    """

    def __init__(
        self,
        dump: DumpedTables,
        existing: ExistingObjects,
        dropped: Mapping[RelationKey, list[DeclaredColumn]],
        monetary: str,
    ) -> None:
        self._dump, self._existing, self._dropped, self._monetary = dump, existing, dropped, monetary
        self._order = [(table, column.name) for table, columns in dropped.items() for column in columns]
        self._roots = {
            key: root
            for key in dump.definitions
            if (root := dump.lineage(key)[-1]) in dropped and existing.has(RELATION, *key)
        }
        self._statements: dict[ColumnKey, list[str]] = defaultdict(list)
        self._omitted: list[str] = []
        self.entries: dict[int, ColumnKey] = {}
        for key in sorted(self._roots, key=lambda key: len(dump.lineage(key))):
            self._add_declarations(key)
        self._add_entries()

    def columns(self, table: RelationKey) -> list[DroppedColumn]:
        return [
            DroppedColumn(
                column.name,
                column.type,
                self._options(table, column.name).get("collation", ""),
                self._statements[table, column.name],
            )
            for column in self._dropped.get(table, ())
        ]

    @property
    def warnings(self) -> list[str]:
        if not self._omitted:
            return []
        return [
            f"These objects are not restored with the column: {format_names(set(self._omitted))}. Create "
            "them again if you need them."
        ]

    def _options(self, table: RelationKey, name: str) -> dict[str, str]:
        definition = self._dump.definitions.get(table)
        match = OPTIONS.fullmatch(column_options(definition, name)) if definition else None
        return {key: text for key, text in match.groupdict().items() if text} if match else {}

    def _add(self, column: ColumnKey, statement: str, label: str) -> None:
        misread = self._monetary and not DOLLARS.fullmatch(self._monetary) and CONSTANT.search(statement)
        if misread or "SET SESSION AUTHORIZATION" in statement:  # The latter is a grant by another role.
            self._omitted.append(label)
        else:
            self._statements[column].append(statement)

    def _add_declarations(self, key: RelationKey) -> None:
        """Add what CREATE TABLE says about the columns, unless the partition gets it from its parent."""
        root, definition = self._roots[key], self._dump.definitions[key]
        parent = next(iter(self._dump.lineage(key)[1:]), ("", ""))
        table = quoted(key)
        for name in (column.name for column in self._dropped[root]):
            own = dict(self._options(key, name).items() - self._options(parent, name).items())
            alter = f"ALTER TABLE {table} ALTER COLUMN {quote_identifier(name)} SET"
            if "default" in own:
                self._add((root, name), f"{alter} DEFAULT {own['default']}", f"the default of {name}")
            if "required" in own:
                self._statements[root, name].append(f"{alter} NOT NULL")
            for setting in COLUMN_SETTING.finditer(definition.definition):
                if _values(setting.group(1)) == [name]:
                    self._statements[root, name].append(setting.group())
        above = self._dump.definitions.get(parent)
        inherited = table_constraints(above) if above else []
        for clause in table_constraints(definition):
            if clause not in inherited and (column := self._last_used({root: _names(clause)})):
                self._add(column, f"ALTER TABLE {table} ADD {clause}", f"constraint {_values(clause)[1]}")

    def _add_entries(self) -> None:
        entries, relations = self._dump.toc.entries, self._dump.relations
        attached = {(entry.schema, entry.name) for entry in entries if entry.kind == "INDEX ATTACH"}
        lost_views: set[int] = set()
        for entry in entries:
            if entry.kind in INDEXES and index_key(entry, relations) in attached:
                continue
            column = self._column_of(entry, self.entries)
            if entry.kind in REPORTED_KINDS:
                if (column or lost_views.intersection(entry.depends_on)) and self._existing.lacks(entry):
                    lost_views.add(entry.dump_id)
                    self._omitted.append(describe(entry, relations))
            elif column:
                self.entries[entry.dump_id] = column
                for statement in _statements_of(entry):
                    self._add(column, statement, describe(entry, relations))

    def _column_of(self, entry: Entry, added: Mapping[int, ColumnKey]) -> ColumnKey | None:
        """Return the dropped column with which an entry's object was lost, if any."""
        relations = self._dump.relations
        key = relations.of.get(entry.dump_id, ("", ""))
        needed = [self._roots.get(relations.of.get(dump_id, ("", ""))) for dump_id in entry.depends_on]
        if entry.kind in ATTACHED_KINDS and entry.name.startswith("COLUMN "):
            return self._last_used({root: {_values(entry.name)[-1]} for root in needed})
        if entry.kind in ATTACHED_KINDS - STATISTICS_DATA or entry.kind == "SEQUENCE OWNED BY":
            return next((added[dump_id] for dump_id in entry.depends_on if dump_id in added), None)
        if entry.kind == "DEFAULT":
            return self._last_used({self._roots.get(key): {entry.name.removeprefix(f"{key[1]} ")}})
        if entry.kind in REPORTED_KINDS:
            return self._last_used(dict.fromkeys(needed, _names(entry.definition)))
        if not self._existing.lacks(entry):
            return None
        if entry.kind == "SEQUENCE":
            table = relations.table.get(key, ("", ""))
            return self._last_used({self._roots.get(table): {self._owning_column(entry)}})
        return self._last_used(self._used_names(entry, key)) if entry.kind in RESTORED_KINDS else None

    def _used_names(self, entry: Entry, key: RelationKey) -> dict[RelationKey | None, set[str]]:
        """Return the names in the column lists and expressions of an index or a constraint, by table."""
        own, _, referenced = entry.definition.partition(") REFERENCES ")
        found: dict[RelationKey | None, set[str]] = defaultdict(set)
        found[self._roots.get(key)] |= _names(own, after_parenthesis=entry.kind != "STATISTICS")
        if entry.kind == "FK CONSTRAINT" and self._existing.has(RELATION, *key):
            found[self._roots.get(referenced_table(entry) or key)] |= _names(
                referenced, after_parenthesis=True
            )
        return found

    def _owning_column(self, sequence: Entry) -> str:
        """Return the name of the serial or identity column that a sequence belongs to, or ""."""
        key = sequence.schema, sequence.name
        if key in self._dump.relations.identities:
            return next(
                (name for word, name in pairwise(_values(sequence.definition)) if word == "COLUMN"), ""
            )
        owners = (entry for entry in self._dump.toc.entries if entry.kind == "SEQUENCE OWNED BY")
        return next((_values(one.definition)[-2] for one in owners if (one.schema, one.name) == key), "")

    def _last_used(self, names: Mapping[RelationKey | None, set[str]]) -> ColumnKey | None:
        for table, column in reversed(self._order):
            if column in names.get(table, ()):
                return table, column
        return None


def not_null_advice(table: str, column: DroppedColumn) -> str:
    """Return how to restore NOT NULL if the column had it, or "". `table` is quoted."""
    name = quote_identifier(column.name)
    require = f"ALTER TABLE {table} ALTER COLUMN {name} SET NOT NULL"
    if require not in column.statements:
        return ""
    fill = f"UPDATE {table} SET {name} = DEFAULT WHERE {name} IS NULL"  # noqa: S608
    has_default = any(map(SETS_DEFAULT.match, column.statements))
    steps = f"run: {fill}; {require};" if has_default else f"give those rows a value, and run: {require};"
    return f"NOT NULL therefore cannot be restored on {name}. After the repair, {steps}"


def _statements_of(entry: Entry) -> Iterator[str]:
    yield entry.definition if entry.kind == "DEFAULT" else ONLY.sub(r"\1 ", entry.definition)
    if entry.kind == "SEQUENCE" and entry.definition.startswith("CREATE"):
        yield f"ALTER SEQUENCE {quoted((entry.schema, entry.name))} OWNER TO {quote_identifier(entry.owner)}"


def _values(text: str) -> list[str]:
    return [token.value for token in tokenize(text)]


def _names(text: str, *, after_parenthesis: bool = False) -> set[str]:
    """Return the identifiers in SQL that can be columns. Functions and schemas are left out."""
    tokens = list(dropwhile(lambda token: after_parenthesis and token != OPEN, tokenize(text)))
    return {
        token.value
        for token, following in pairwise([*tokens, Token("sign", ";")])
        if token.kind in ("word", "name") and following not in (DOT, OPEN)
    }
