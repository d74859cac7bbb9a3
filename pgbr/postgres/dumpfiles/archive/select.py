"""Selection of archive entries for `pg_restore --use-list`, with warnings about unmet dependencies.

pg_restore's own --table option is not used because it omits a table's indexes, constraints and other
dependent objects.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import dataclass

from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey, Relations
from pgbr.postgres.dumpfiles.archive.toc import STATISTICS_DATA, Toc
from pgbr.postgres.dumpfiles.patterns import NameIndex, NamePattern
from pgbr.util.text import first_of, join_first

# Comments and privileges of missing objects are not worth a warning.
UNREPORTED_KINDS = frozenset({"COMMENT", "ACL", "SECURITY LABEL", "DEFAULT ACL", *STATISTICS_DATA})
INDEXES = frozenset({"INDEX", "CONSTRAINT"})
MAX_WARNINGS = 50
MAX_NAMES_SHOWN = 3

# These entries are restored together with the object they depend on, and are useless without it.
ATTACHED_KINDS = frozenset({"COMMENT", "ACL", "SECURITY LABEL", *STATISTICS_DATA})
# These entries link two objects and need both.
LINKING_KINDS = frozenset(
    {"TABLE ATTACH", "INDEX ATTACH", "FK CONSTRAINT", "PUBLICATION TABLE", "PUBLICATION TABLES IN SCHEMA"}
    | {"SEQUENCE OWNED BY"}
)
# These are never added merely as a dependency, because they contain or expose rows.
NEVER_AUTO_INCLUDED = frozenset({"TABLE", "FOREIGN TABLE", "VIEW", "MATERIALIZED VIEW"})


@dataclass(frozen=True)
class SelectedEntries:
    """The archive entries selected for a restore.

    - `ids`: their dump ids, in archive order.
    - `unmatched`: the patterns that matched nothing.
    - `missing`: warnings about unmet dependencies and the entries omitted because of them.
    """

    ids: tuple[int, ...]
    unmatched: list[str]
    missing: list[str]


def format_use_list(ids: Iterable[int]) -> str:
    """Return the content of a list file for `pg_restore --use-list`."""
    content = bytearray()  # str.join would first hold all lines, at seven times their size.
    for dump_id in ids:
        content += b"%d;\n" % dump_id
    return content.decode()


def select_entries(
    toc: Toc,
    *,
    schemas: Sequence[str] = (),
    exclude_schemas: Sequence[str] = (),
    tables: Sequence[str] = (),
    exclude_tables: Sequence[str] = (),
    no_extension_comments: bool = False,
    needed: bool = True,
) -> SelectedEntries:
    """Select the entries that match the given psql patterns, or raise `InvalidFlags`.

    Patterns support * and ?. Table patterns also match views and sequences. Without `schemas`, a plain table
    name must be in only one schema.

    A table includes its data, defaults, owned sequences, indexes, constraints, triggers, rules, policies,
    statistics objects, comments, privileges, partitions, child tables and chunks. A schema includes
    everything in it. If both are given, tables are matched within those schemas. If neither is, everything is
    selected. Exclusions are applied last, and do not cover child tables.

    If `needed` is true, also include the schemas, types, functions, extensions and standalone sequences that
    the selection depends on. This suits an empty target, but not one that already has them. A foreign key is
    then included only if both of its tables are selected. If `needed` is false, the referencing table is
    enough, because the referenced one is assumed to exist.

    `no_extension_comments` omits the comments on extensions.
    """
    selector = _Selector(toc)
    selected = selector.selected(schemas, tables)
    excluded = selector.excluded(exclude_schemas, exclude_tables)
    selected -= excluded
    if tables and not schemas:
        remaining = {key for dump_id, key in selector.relations.of.items() if dump_id in selected}
        index = NameIndex(remaining)
        for text in tables:
            pattern = NamePattern(text, 1)
            pattern.require_unambiguous(index.candidates(pattern))
    ids = {dump_id for dump_id in selected if not selector.is_dangling(toc.by_id[dump_id], selected)}
    if needed:
        ids |= selector.dependencies(ids, excluded)
    else:
        ids |= {dump_id for dump_id in selected if toc.by_id[dump_id].kind == "FK CONSTRAINT"}
    ids = selector.with_attached(ids, selected)
    if no_extension_comments:
        comments = (entry for entry in toc.entries if entry.kind == "COMMENT")
        ids -= {entry.dump_id for entry in comments if entry.name.startswith("EXTENSION ")}
    order = tuple(entry.dump_id for entry in toc.entries if entry.dump_id in ids)
    return SelectedEntries(
        order, selector.unmatched, describe_missing(toc, selector.relations, ids, selected - ids)
    )


def _matches(pattern: NamePattern, key: RelationKey) -> bool:
    cancellation.check_cancelled()
    return pattern.matches(*key)


class _Selector:
    def __init__(self, toc: Toc) -> None:
        self.toc = toc
        self.relations = Relations(toc)
        self.unmatched: list[str] = []
        self._schemas = {entry.name: entry.dump_id for entry in toc.entries if entry.kind == "SCHEMA"}

    def selected(self, schemas: Sequence[str], tables: Sequence[str]) -> set[int]:
        names = self._match_schemas(schemas)
        if tables:
            keys = self._match_tables(tables, within=names if schemas else None)
            return self._belonging_to(self.relations.with_children(keys))
        if schemas:
            return self._in_schemas(names)
        return set(self.toc.by_id)

    def excluded(self, schemas: Sequence[str], tables: Sequence[str]) -> set[int]:
        keys = self.relations.with_chunks(self._match_tables(tables, within=None))
        return self._in_schemas(self._match_schemas(schemas)) | self._belonging_to(keys)

    def dependencies(self, ids: set[int], excluded: set[int]) -> set[int]:
        """Return the dump ids of the objects that the selected entries need, directly or indirectly.

        Tables, views and excluded entries are never added.
        """
        found: set[int] = set()
        pending = list(ids)
        while pending:
            entry = self.toc.by_id[pending.pop()]
            for dump_id in self._prerequisites(entry):
                if dump_id not in ids and dump_id not in found and dump_id not in excluded:
                    needed = self._entries_for_dependency(dump_id)
                    found |= needed
                    pending += needed
        return found

    def with_attached(self, ids: set[int], selected: set[int]) -> set[int]:
        """Return the selected dump ids plus the comments, privileges and labels of those objects.

        The comments, privileges and labels of other objects are removed.
        """
        attached = {entry.dump_id for entry in self.toc.entries if entry.kind in ATTACHED_KINDS}
        result = ids - attached
        for dump_id in attached:
            parents = self._parents(dump_id)
            if any(parent in ids for parent in parents) if parents else dump_id in selected:
                result.add(dump_id)
        return result

    def _match_schemas(self, patterns: Sequence[str]) -> set[str]:
        names = {entry.schema for entry in self.toc.entries if entry.schema} | set(self._schemas)
        return {name for _, name in self._match(patterns, 0, {("", name) for name in names})}

    def _match_tables(self, patterns: Sequence[str], *, within: set[str] | None) -> set[RelationKey]:
        keys = {key for key in self.relations.keys if within is None or key[0] in within}
        return self._match(patterns, 1, keys)

    def _match(self, patterns: Sequence[str], dots: int, keys: set[RelationKey]) -> set[RelationKey]:
        found: set[RelationKey] = set()
        index = NameIndex(keys if patterns else ())
        for pattern in [NamePattern(text, dots) for text in patterns]:
            matching = {key for key in index.candidates(pattern) if _matches(pattern, key)}
            if not matching:
                self.unmatched.append(pattern.text)
            found |= matching
        return found

    def _belonging_to(self, keys: set[RelationKey]) -> set[int]:
        return {dump_id for dump_id, key in self.relations.of.items() if key in keys}

    def _in_schemas(self, schemas: set[str]) -> set[int]:
        return {
            entry.dump_id
            for entry in self.toc.entries
            if entry.schema in schemas or (entry.kind == "SCHEMA" and entry.name in schemas)
        }

    def is_dangling(self, entry: Entry, ids: set[int]) -> bool:
        """Return whether an entry links to or alters an object that is not among the dump ids `ids`."""
        key = self.relations.of.get(entry.dump_id)
        if key and (entry.kind == "SEQUENCE OWNED BY" or key in self.relations.identities):
            table = self.relations.table.get(key)
            return table in self.relations.defined and self.relations.defined[table] not in ids
        return entry.kind in LINKING_KINDS and not ids.issuperset(self._parents(entry.dump_id))

    def _prerequisites(self, entry: Entry) -> list[int]:
        schema = self._schemas.get(entry.schema) if entry.schema != "public" else None
        return [*self._parents(entry.dump_id), *([schema] if schema else [])]

    def _entries_for_dependency(self, dump_id: int) -> set[int]:
        """Return the dump ids to add to a partial restore for one object that it depends on.

        Tables and their parts are never added. A sequence is added together with its value.
        """
        entry, key = self.toc.by_id[dump_id], self.relations.of.get(dump_id)
        if entry.kind in NEVER_AUTO_INCLUDED or entry.kind in ATTACHED_KINDS:
            return set()
        if (key and entry.kind != "SEQUENCE") or key in self.relations.identities:
            return set()
        states = self.relations.states.get(key, set()) if key else set()
        return {dump_id} | states

    def _parents(self, dump_id: int) -> list[int]:
        """Return an entry's dependencies in the archive, except ACLs, which only determine order."""
        known = (self.toc.by_id.get(parent) for parent in self.toc.by_id[dump_id].depends_on)
        return [parent.dump_id for parent in known if parent and parent.kind != "ACL"]


def describe_missing(toc: Toc, relations: Relations, ids: Set[int], omitted: Set[int]) -> list[str]:
    """Return warnings about the objects that a partial restore omits, or needs but does not include.

    After `MAX_WARNINGS` warnings, one last sentence gives the number of remaining ones.
    """
    found = [*_omission_warnings(toc, relations, omitted), *_dependency_warnings(toc, relations, ids)]
    return first_of(found, MAX_WARNINGS)


def describe_entry(entry: Entry) -> str:
    """Return an entry's kind and qualified name, such as "table public.orders"."""
    name = f"{entry.schema}.{entry.name}" if entry.schema else entry.name
    return f"{entry.kind.lower()} {name}"


def _omission_warnings(toc: Toc, relations: Relations, omitted: Set[int]) -> Iterator[str]:
    for entry in toc.entries:
        if entry.dump_id not in omitted:
            continue
        key = relations.of.get(entry.dump_id, ("", ""))
        table = ".".join(key)
        if entry.kind == "FK CONSTRAINT":
            constraint = entry.name.removeprefix(key[1]).strip()
            yield (
                f"The foreign key {constraint} of table {table} is skipped, because the table that it "
                "references is not selected."
            )
        elif entry.kind == "TABLE ATTACH":
            whole = ".".join(relations.parent.get((entry.schema, entry.name), ("", "")))
            yield (
                f"Table {table} is restored as a standalone table, because its partitioned table {whole} is "
                "not selected."
            )
        elif entry.kind == "SEQUENCE" and (entry.schema, entry.name) in relations.identities:
            yield f"Sequence {table} is skipped, because it belongs to a table that is not selected."


def _dependency_warnings(toc: Toc, relations: Relations, ids: Set[int]) -> Iterator[str]:
    dependents: dict[int, list[Entry]] = defaultdict(list)
    for entry in toc.entries:
        if entry.dump_id in ids and entry.kind not in UNREPORTED_KINDS:
            for dump_id in entry.depends_on:
                need = None if dump_id in ids else toc.by_id.get(dump_id)
                if need is None or need.kind in UNREPORTED_KINDS:
                    continue
                if not _is_optional_dependency(entry, need, relations):
                    dependents[dump_id].append(entry)
    for dump_id, entries in dependents.items():
        names = join_first([describe_entry(entry) for entry in entries], MAX_NAMES_SHOWN)
        verb = "needs" if len(entries) == 1 else "need"
        subject = describe_entry(toc.by_id[dump_id])
        yield f"{subject[:1].upper()}{subject[1:]} is not selected, but {names} {verb} it."


def _is_optional_dependency(entry: Entry, need: Entry, relations: Relations) -> bool:
    """Return whether `entry` can be restored without its dependency `need`.

    Partitions, their indexes and owned sequences are created separately and attached later.
    """
    if entry.kind in INDEXES:
        return need.kind in INDEXES
    key, table = (entry.schema, entry.name), relations.of.get(need.dump_id)
    if entry.kind == "SEQUENCE":
        return key not in relations.identities and table == relations.table.get(key)
    return (
        entry.kind in {"TABLE", "FOREIGN TABLE"} and table is not None and table == relations.parent.get(key)
    )
