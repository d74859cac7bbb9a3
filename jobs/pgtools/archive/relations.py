"""The table, view or sequence to which each entry of a table of contents belongs.

This is parsed from the start of each statement. Dependencies are not enough: they do not show which of a
foreign key's two tables owns it, and they are missing from archives that contain only data or only indexes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from .entry import Entry
from .sql import Token, beginning
from .toc import RELATIONS, Toc

# A (schema, name) pair. Tables, views and sequences share one namespace.
Key = tuple[str, str]

DATA = frozenset({"TABLE DATA", "MATERIALIZED VIEW DATA", "SEQUENCE SET"})
NAMED_ALIKE = RELATIONS | DATA | {"TABLE ATTACH", "ROW SECURITY", "SEQUENCE OWNED BY"}
# The keyword that precedes the table name in the statement of each kind of entry.
NAMED_AFTER = {
    "INDEX": "ON",
    "TRIGGER": "ON",
    "POLICY": "ON",
    "RULE": "TO",
    "CONSTRAINT": "TABLE",
    "CHECK CONSTRAINT": "TABLE",
    "FK CONSTRAINT": "TABLE",
    "DEFAULT": "TABLE",
}
DOT = Token("sign", ".")


class Relations:
    """An index of an archive's entries by relation, and of the links between relations.

    - `of`: the relation to which each dump id belongs.
    - `defined`: the dump id that creates each relation.
    - `states`: the dump ids that set each sequence's value.
    - `parent`: the parent table of each partition.
    - `table`: the table that owns each sequence.
    - `identities`: identity sequences, which are created with ALTER TABLE.
    """

    def __init__(self, toc: Toc) -> None:
        self.of: dict[int, Key] = {}
        self.defined: dict[Key, int] = {}
        self.states: dict[Key, set[int]] = defaultdict(set)
        self.parent: dict[Key, Key] = {}
        self.table: dict[Key, Key] = {}
        self.identities: set[Key] = set()
        for entry in toc.entries:
            key = _relation(entry)
            if key:
                self.of[entry.dump_id] = key
                self._relate(entry, key)
        self.keys = frozenset(self.of.values())
        self._parts: dict[Key, list[Key]] = defaultdict(list)
        for part, whole in [*self.parent.items(), *self.table.items()]:
            self._parts[whole].append(part)

    def with_parts(self, keys: Iterable[Key]) -> set[Key]:
        """Return `keys` plus their partitions and owned sequences, recursively."""
        found: set[Key] = set()
        waiting = list(keys)
        while waiting:
            key = waiting.pop()
            if key not in found:
                found.add(key)
                waiting += self._parts.get(key, ())
        return found

    def _relate(self, entry: Entry, key: Key) -> None:
        if entry.kind in RELATIONS:
            self.defined[key] = entry.dump_id
        elif entry.kind == "SEQUENCE SET":
            self.states[key].add(entry.dump_id)
        whole = self._whole(entry, key)
        if whole:
            (self.parent if entry.kind == "TABLE ATTACH" else self.table)[key] = whole

    def _whole(self, entry: Entry, key: Key) -> Key | None:
        """Return the parent or owning table that the entry assigns to its relation, if any."""
        if entry.kind == "TABLE ATTACH":
            return _named_after("TABLE", beginning(entry.definition), entry.schema)
        if entry.kind == "SEQUENCE OWNED BY":
            return _named_after("BY", beginning(entry.definition), entry.schema)
        if entry.kind == "SEQUENCE" and entry.definition.startswith("ALTER TABLE"):
            self.identities.add(key)
            return _named_after("TABLE", beginning(entry.definition), entry.schema)
        return None


def referenced_table(foreign_key: Entry) -> Key | None:
    """Return the table that an FK CONSTRAINT entry references."""
    return _named_after("REFERENCES", beginning(foreign_key.definition), foreign_key.schema)


def parent_index(attach: Entry) -> Key | None:
    """Return the index to which an INDEX ATTACH entry attaches the index that it is named after."""
    return _named_after("INDEX", beginning(attach.definition), attach.schema)


def _relation(entry: Entry) -> Key | None:
    if entry.kind in NAMED_ALIKE:
        return entry.schema, entry.name
    if entry.kind == "STATISTICS":
        # The expressions can contain FROM too, so use the last one.
        found = list(beginning(entry.definition))
        last = max((at for at, token in enumerate(found) if token.keyword == "FROM"), default=len(found))
        return _named_after("FROM", iter(found[last:]), entry.schema)
    word = NAMED_AFTER.get(entry.kind)
    return _named_after(word, beginning(entry.definition), entry.schema) if word else None


def _named_after(word: str, found: Iterator[Token], schema: str) -> Key | None:
    """Return the relation name that follows the first occurrence of the keyword `word`.

    An unqualified name defaults to `schema`, because archives from before 10.3 sometimes omit it.
    """
    if not any(token.keyword == word for token in found):
        return None
    name = next(found, None)
    if name and name.keyword == "ONLY":
        name = next(found, None)
    if not name or name.kind not in {"word", "name"}:
        return None
    if next(found, None) == DOT and (second := next(found, None)):
        return name.value, second.value
    return schema, name.value
