"""Decide which objects of an archive to recreate: missing tables and what DROP ... CASCADE took with them."""

from __future__ import annotations

import re
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field

from jobs.target.tables.queries import OWNED, RELATION, ExistingObjects
from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import (
    TABLES,
    RelationKey,
    Relations,
    parent_index,
    referenced_table,
)
from pgbr.postgres.dumpfiles.archive.select import ATTACHED_KINDS
from pgbr.postgres.dumpfiles.archive.toc import RELATIONS, Toc
from pgbr.postgres.dumpfiles.inventory import qualified_name

VIEWS = frozenset({"VIEW", "MATERIALIZED VIEW"})
NAMED_IN_FUNCTIONS = frozenset({"TYPE", "DOMAIN", "FUNCTION", "AGGREGATE", "SEQUENCE"})
# Missing prerequisites of these kinds are created too. Tables are only created when they are selected.
CREATED_IF_NEEDED = VIEWS | NAMED_IN_FUNCTIONS | {"SCHEMA", "EXTENSION"}
NEVER_CREATED_IF_NEEDED = TABLES | {"PUBLICATION"}
CALLERS = frozenset({"TABLE", "DEFAULT", "TRIGGER"})  # These draw numbers for new rows.
INDEXES = frozenset({"INDEX", "CONSTRAINT"})
# Rows and sequence positions do not go through the scripts that create objects.
DATA_KINDS = frozenset({"TABLE DATA", "SEQUENCE SET"})


@dataclass(frozen=True)
class Recreation:
    """The archive entries that recreate missing objects, split into before and after the row load.

    Both lists are in execution order. `skipped` maps each object that cannot be recreated to the reason.
    """

    before_rows: list[Entry] = field(default_factory=list)
    after_rows: list[Entry] = field(default_factory=list)
    skipped: dict[Entry, str] = field(default_factory=dict)

    @property
    def entries(self) -> list[Entry]:
        return self.before_rows + self.after_rows

    @property
    def relations(self) -> set[RelationKey]:
        return {(entry.schema, entry.name) for entry in self.entries if entry.kind in RELATIONS}

    def drop_statements(self, entries: list[Entry], relations: Relations) -> list[str]:
        """Return the statements that drop the objects created by the given archive entries.

        The index of a partition cannot be dropped alone. It is dropped with its table or its parent index.
        """
        created = self.relations
        attached = {(entry.schema, entry.name) for entry in self.entries if entry.kind == "INDEX ATTACH"}
        return [
            entry.drop
            for entry in reversed(entries)
            if entry.drop.strip()
            and not (
                entry.kind in INDEXES
                and (relations.of.get(entry.dump_id) in created or index_key(entry, relations) in attached)
            )
        ]


def own_name(entry: Entry, relations: Relations) -> str:
    """Return an object's name without the table name that pg_dump puts before constraints and triggers."""
    table = relations.of.get(entry.dump_id)
    return entry.name.removeprefix(f"{table[1]} ") if table else entry.name


def index_key(entry: Entry, relations: Relations) -> RelationKey:
    return entry.schema, own_name(entry, relations)


def describe(entry: Entry, relations: Relations) -> str:
    """Describe an archive entry for a message.

    Examples are "view public.paid" and "foreign key items_order_fkey on public.items".
    """
    kind = "foreign key" if entry.kind == "FK CONSTRAINT" else entry.kind.lower()
    table = relations.of.get(entry.dump_id)
    if table and entry.kind not in RELATIONS:
        return f"{kind} {own_name(entry, relations)} on {qualified_name(table)}"
    return f"{kind} {entry.schema}.{entry.name}" if entry.schema else f"{kind} {entry.name}"


class MissingObjects:
    """A planner that follows an archive's dependencies to find the missing objects to recreate.

    `allowed` holds the dump ids that the restore's options do not exclude. `foreign` holds the roles to which
    the session cannot give objects.
    """

    def __init__(
        self,
        toc: Toc,
        relations: Relations,
        target: ExistingObjects,
        allowed: set[int],
        foreign: Collection[str],
    ) -> None:
        self._toc, self._relations, self._target = toc, relations, target
        self._allowed, self._foreign = allowed, foreign
        self._dependents: dict[int, list[Entry]] = defaultdict(list)
        self._nameable: dict[tuple[str, str], list[int]] = defaultdict(list)
        for entry in toc.entries:
            if entry.kind in NAMED_IN_FUNCTIONS:
                self._nameable[entry.schema, entry.name.partition("(")[0].lower()].append(entry.dump_id)
            for dump_id in self._dependencies(entry):
                self._dependents[dump_id].append(entry)
        self._lost_sequences = [one for one in toc.entries if one.kind == "SEQUENCE" and target.lacks(one)]
        self._chosen: set[int] = set()
        self._skipped: dict[Entry, str] = {}

    def plan_recreation(self, tables: Collection[Entry], existing: Collection[Entry] = ()) -> Recreation:
        """Return the plan to recreate missing tables and the missing objects that depend on them.

        Missing objects that depend on the `existing` tables are included too.
        """
        self._chosen, self._skipped = {entry.dump_id for entry in tables}, {}
        waiting = deque([*tables, *existing])
        for table in tables:
            waiting += self._add(table)
        followed: set[int] = set()
        while waiting:
            cancellation.check_cancelled()
            dump_id = waiting.popleft().dump_id
            if dump_id in followed:
                continue
            followed.add(dump_id)
            for entry in self._dependents[dump_id]:
                if entry.dump_id in self._chosen:  # It may have been chosen only as a prerequisite.
                    waiting.append(entry)
                elif self._is_missing(entry):
                    waiting += self._add(entry)
        indexes = self._index_keys(self._toc.by_id[chosen_id] for chosen_id in self._chosen)
        chosen = [entry for entry in self._toc.entries if self._is_chosen(entry, indexes)]
        skipped = {
            entry: reason
            for entry, reason in self._skipped.items()
            if entry in tables or entry.dump_id not in self._chosen
        }
        return self._order_entries(chosen, skipped)

    def _dependencies(self, entry: Entry) -> set[int]:
        """Return the dump ids of the archive entries that an entry depends on.

        To pg_dump's list, this adds the entry's own table and, for a foreign key, the referenced partitions.
        """
        own = self._relations.of.get(entry.dump_id)
        keys = {own} if own else set()
        if entry.kind == "FK CONSTRAINT" and (referenced := referenced_table(entry)):
            keys |= self._relations.with_parts([referenced]) - self._relations.table.keys()
        defined = self._relations.defined
        return {*entry.depends_on, *(defined[key] for key in keys if key in defined)} - {entry.dump_id}

    def _is_missing(self, entry: Entry) -> bool:
        if entry.dump_id not in self._allowed or entry.kind in DATA_KINDS | TABLES:
            return False
        table = self._relations.of.get(entry.dump_id)
        if table and entry.kind not in RELATIONS and not self._target.has(RELATION, *table):
            return self._relations.defined.get(table) in self._chosen
        return self._target.lacks(entry)

    def _add(self, entry: Entry) -> list[Entry]:
        """Mark an archive entry and its missing prerequisites for recreation, or record why it is skipped.

        Return the marked entries whose dependent objects are lost too and must be followed.
        """
        needed = [entry, *self._prerequisites(entry)]
        for each in needed:
            if reason := self._obstacle(each, is_prerequisite=each is not entry):
                self._skipped[entry] = reason
                return []
        self._chosen |= {each.dump_id for each in needed}
        return [each for each in needed if each is entry or each.kind in VIEWS]

    def _prerequisites(self, entry: Entry) -> Iterator[Entry]:
        seen, waiting = {entry.dump_id}, [entry]
        while waiting:
            for dump_id in self._needed_ids(waiting.pop()):
                need = self._toc.by_id.get(dump_id)
                if not need or dump_id in seen or dump_id in self._chosen or not self._target.lacks(need):
                    continue
                seen.add(dump_id)
                if need.kind in CREATED_IF_NEEDED | NEVER_CREATED_IF_NEEDED:
                    waiting.append(need)
                    yield need

    def _needed_ids(self, entry: Entry) -> list[int]:
        """PostgreSQL does not record what a function's body needs, so look for the names in its schema."""
        if entry.kind == "SEQUENCE" and (entry.schema, entry.name) not in self._relations.identities:
            # It can return without the table that owned it.
            return [one for one in entry.depends_on if one not in self._relations.of]
        needed = [*entry.depends_on, *self._named_in(entry)]
        if entry.kind in CALLERS and self._lost_sequences:
            needed += self._called_sequences(entry)
        return needed

    def _named_in(self, entry: Entry) -> list[int]:
        named = []
        if entry.kind == "FUNCTION":
            for word in sorted(set(re.findall(r"\w+", entry.definition.lower()))):
                named += self._nameable.get((entry.schema, word), [])
        return named

    def _called_sequences(self, entry: Entry) -> list[int]:
        """Return the missing sequences that an entry or its functions name, as in nextval('s'::text)."""
        callers = [entry]
        for caller in callers:  # The list grows.
            for dump_id in (*caller.depends_on, *self._named_in(caller)):
                called = self._toc.by_id.get(dump_id)
                if called and called.kind == "FUNCTION" and called not in callers:
                    callers.append(called)
        text = " ".join(one.definition for one in callers if "nextval" in one.definition.lower())
        found = []
        for sequence in self._lost_sequences:
            is_visible = sequence.schema in (entry.schema, "public") or _mentions(text, sequence.schema)
            is_identity = (sequence.schema, sequence.name) in self._relations.identities
            if is_visible and not is_identity and _mentions(text, sequence.name):
                found.append(sequence.dump_id)
        return found

    def unattached_sequences(self, schemas: Collection[str]) -> list[Entry]:
        """Return the missing sequences that no table owns or uses. An application calls those itself."""
        found = []
        for entry in self._lost_sequences:
            is_used = any(one.kind in CALLERS for one in self._dependents[entry.dump_id])
            is_attached = is_used or (entry.schema, entry.name) in self._relations.table
            if (
                entry.schema in schemas
                and not is_attached
                and not self._obstacle(entry, is_prerequisite=True)
            ):
                found.append(entry)
        return found

    def _obstacle(self, entry: Entry, *, is_prerequisite: bool) -> str:
        if is_prerequisite and (entry.kind in NEVER_CREATED_IF_NEEDED or entry.dump_id not in self._allowed):
            return f"it needs {describe(entry, self._relations)}, which does not exist in the target"
        # The pre-flight checks report the owners of selected tables, and of their indexes and triggers.
        table = self._relations.of.get(entry.dump_id)
        if table and self._relations.defined.get(table) in self._chosen:
            return ""
        if table and self._target.has(RELATION, *table):
            return (
                "" if self._target.has(OWNED, *table) else f"{qualified_name(table)} belongs to another role"
            )
        if entry.owner in self._foreign:
            return f'{describe(entry, self._relations)} belongs to the role "{entry.owner}"'
        return ""

    def _index_keys(self, entries: Iterable[Entry]) -> set[RelationKey]:
        return {index_key(entry, self._relations) for entry in entries if entry.kind in INDEXES}

    def _is_chosen(self, entry: Entry, indexes: set[RelationKey]) -> bool:
        if entry.dump_id not in self._allowed:
            return False
        if entry.kind in ATTACHED_KINDS:
            return not self._chosen.isdisjoint(entry.depends_on)
        if entry.kind == "DEFAULT ACL":  # It returns with its schema.
            return entry.owner not in self._foreign and not self._chosen.isdisjoint(entry.depends_on)
        if entry.kind == "SEQUENCE OWNED BY" and entry.dump_id in self._chosen:
            owner = self._relations.table.get((entry.schema, entry.name), ("", ""))
            return self._relations.defined.get(owner) in self._chosen or self._target.has(RELATION, *owner)
        if entry.kind == "INDEX ATTACH":
            return (entry.schema, entry.name) in indexes and parent_index(entry) in indexes
        return entry.dump_id in self._chosen

    def _order_entries(self, entries: list[Entry], skipped: dict[Entry, str]) -> Recreation:
        """Split the entries into those that run before the rows are loaded and those that run after.

        Attaching a partition to an existing table creates the indexes that the partition lacks, under default
        names. Such a partition therefore gets its own indexes first.
        """
        relations = self._relations
        attach = [entry for entry in entries if entry.kind == "TABLE ATTACH" and self._has_parent(entry)]
        partitions = relations.with_parts((entry.schema, entry.name) for entry in attach)
        indexes = [
            one for one in entries if one.kind in INDEXES and relations.of.get(one.dump_id) in partitions
        ]
        keys = self._index_keys(indexes)
        indexes += [one for one in entries if one.kind == "INDEX ATTACH" and (one.schema, one.name) in keys]
        definitions = [entry for entry in entries if entry.section == "pre-data"]
        before = [*_without(definitions, attach), *indexes, *attach]
        return Recreation(before, _without(entries, before), skipped)

    def _has_parent(self, attach: Entry) -> bool:
        parent = self._relations.parent.get((attach.schema, attach.name))
        return parent is not None and self._target.has(RELATION, *parent)


def _mentions(text: str, name: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(name)}(?!\w)", text, re.IGNORECASE) is not None


def _without(entries: Iterable[Entry], others: Iterable[Entry]) -> list[Entry]:
    ids = {entry.dump_id for entry in others}
    return [entry for entry in entries if entry.dump_id not in ids]
