"""Compare the selected tables of an archive with the target, and plan their in-place restore."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from psycopg import sql

from jobs.restore.tables import as_table, findings
from jobs.restore.tables.missing_objects import INDEXES, MissingObjects, Recreation, describe, index_key
from jobs.restore.tables.move_rows import LiveTable
from jobs.restore.tables.reused_keys import Link
from jobs.restore.tables.row_exchange import AffectedTables
from jobs.restore.tables.trigger_risks import trigger_risks
from jobs.runtime.finding import Finding
from jobs.target.tables import queries, sequences
from jobs.target.tables.exclusions import Exclusion, plan_exclusions
from jobs.target.tables.journal import Journal, RestoredTable, Step
from jobs.target.tables.queries import RELATION, ExistingObjects, Table
from jobs.target.tables.triggers import check_repack, check_triggers
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.columns import column_differences, columns_of
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey, Relations, referenced_table
from pgbr.postgres.dumpfiles.archive.toc import RELATIONS, Toc
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope


@dataclass(frozen=True)
class TablePlan:
    """The plan of an in-place restore.

    `journal` lacks its name and the scripts of `recreation`, which the job adds; its schema is "" if the undo
    tables get a schema of their own. `data` holds the TABLE and TABLE DATA entries to load into each table.
    `recreated` is the archive reduced to the entries of `recreation`.
    `replaced` names the tables and partitions whose rows are replaced. `unlinked` are the foreign keys from
    other tables that the target has lost, and does not get back.
    """

    journal: Journal
    data: dict[RelationKey, list[tuple[Entry, Entry]]]
    findings: list[Finding]
    recreated: Toc
    recreation: Recreation = field(default_factory=Recreation)
    replaced: list[RelationKey] = field(default_factory=list)
    unlinked: list[Link] = field(default_factory=list)


@dataclass(frozen=True)
class NotInPlace:
    """The decision to restore with plain pg_restore instead of replacing table rows in place.

    `findings` say why, if the user would not expect that.
    """

    findings: list[Finding] = field(default_factory=list)


def plan_tables(
    session: Session, toc: Toc, flags: RestoreFlags, facts: TargetFacts
) -> TablePlan | NotInPlace:
    """Plan an in-place restore of the selected tables, or return `NotInPlace` if it does not apply.

    This is for the mode `existing`. It takes no locks and changes nothing. Raises `QueryFailed`.
    """
    if toc.data_only and flags.tables:
        with suppress(InvalidFlags), read_only_transaction(session):
            if problems := list(findings.unselected_children(_unselected_children(session, toc, flags))):
                return NotInPlace(problems)
    if not flags.restores_tables_in_place:
        return NotInPlace()
    try:
        selection = restore_scope(toc, flags, "existing")
    except InvalidFlags:  # The other checks report an unusable or unmatched pattern.
        return NotInPlace()
    if selection.unmatched or not any(entry.kind == "TABLE" for entry in selection.toc.entries):
        return NotInPlace()
    if toc.encoding == "SQL_ASCII" and (problems := findings.undecodable(selection.toc.entries)):
        return NotInPlace(problems)
    with read_only_transaction(session):
        if flags.role in facts.assumable:
            session.execute(sql.SQL("SET LOCAL ROLE {}").format(sql.Identifier(flags.role)))
        planner = _Planner(session, toc, selection.toc.entries, flags, facts)
        return planner.plan_renamed() if flags.as_table else planner.plan_in_place()


def _unselected_children(session: Session, toc: Toc, flags: RestoreFlags) -> set[RelationKey]:
    """Return the target's child tables whose rows a data-only archive has and the restore would miss."""
    selected, allowed = (
        {_key(one) for one in restore_scope(toc, each, "existing").toc.entries if one.kind == "TABLE DATA"}
        for each in (flags, replace(flags, tables=(), schemas=()))
    )
    children = queries.child_tables(session, queries.find_tables(session, selected))
    return ({child.key for child in children} & allowed) - selected


class _Planner:
    def __init__(
        self, session: Session, toc: Toc, selected: tuple[Entry, ...], flags: RestoreFlags, facts: TargetFacts
    ) -> None:
        self.session, self.toc, self.selected, self.flags, self.facts = session, toc, selected, flags, facts
        self.relations = Relations(toc)
        self.existing = ExistingObjects(session)
        self.definitions = {_key(entry): entry for entry in selected if entry.kind == "TABLE"}
        self.rows = {_key(entry): entry for entry in selected if entry.kind == "TABLE DATA"}
        self.roots = [
            key for key in self.definitions if self.relations.parent.get(key) not in self.definitions
        ]
        self.live = {table.key: table for table in queries.find_tables(session, self.definitions)}
        partitioned = set(self.relations.parent.values())
        self.without_rows = self.definitions.keys() - self.rows.keys() - partitioned

    def plan_in_place(self) -> TablePlan | NotInPlace:
        tables = [self._restored_table(root) for root in self.roots if self._is_affected(root)]
        live = self._find_live(tables)
        changed = _changed_columns(tables, live)
        if self.flags.clean and (changed or not tables) and self._can_be_dropped():
            report = [findings.dropped_and_recreated(changed)]
            # The job can advance only the sequences that the target still has.
            if self.flags.advance_sequences is False or len(live) < len(self.roots):
                report += findings.recreated_sequences(self.selected)
            return NotInPlace(report)
        recreation, left_out = self._recreation()
        parents = self._parents_of_created(tables)
        anchors = _tables_of(live) + queries.find_tables(self.session, list(parents))
        affected = AffectedTables.find(self.session, anchors)
        journal, problems = self._journal(tables, recreation, anchors, parents)
        # A partition that joins an existing table is published like that table.
        joined = parents & {table.key for table in anchors}
        created = {
            table.key: {table.key}
            for table in tables
            if table.created and self.relations.parent.get(table.key) not in joined
        }
        exclusions, about_exclusions = plan_exclusions(self.session, self.toc, created)
        journal = replace(journal, exclusions=exclusions)
        unknown_children = self._unknown_children(live)
        not_owned = [one for one in affected.family if not one.owned]
        undefined = self.rows.keys() - self.definitions.keys()
        report = [
            *problems,
            *about_exclusions,
            *findings.changed_columns(changed),
            *self._conflicts(tables, live, recreation),
            *findings.ownership(not_owned, self._role()),
            *findings.missing_rows(self.without_rows, undefined, stop=not tables),
            *findings.renamed_partitions(self._unmatched_partitions(tables, live)),
            *findings.created_empty(self.without_rows - self.live.keys()),
            *findings.unknown_children(unknown_children),
            *findings.effects(list(live), recreation, left_out, self.relations, self.flags),
            *findings.rest_of_schemas(self._own_entries(), recreation, self.relations),
            *check_repack(self.session, [table.oid for table in anchors]),
            *check_triggers(self.session, _tables_of(live)),
            *map(Finding.of_risk, trigger_risks(self.session, _tables_of(live), affected.family)),
            *findings.unrefreshed_views(queries.reading_views(self.session, affected.family)),
            *findings.recreated_sequences(recreation.entries),
            *findings.locks(affected, journal.linked, self.flags),
            *self._side_effects(affected.family, list(created), journal, recreation),
        ]
        data = {table.key: self._data_entries(table.key) for table in tables}
        recreated = replace(self.toc, entries=tuple(recreation.entries))
        return TablePlan(
            journal, data, report, recreated, recreation, _leaf_keys(live), self._unlinked(left_out)
        )

    def plan_renamed(self) -> TablePlan:
        roots = self._topmost_roots()
        root = roots[0]
        children = [key for key in self.roots if key not in roots]
        key, problems = as_table.parse_new_name(self.flags.as_table, roots, self.existing)
        declared = columns_of(self.toc, self.definitions[root])
        wider: list[RelationKey] = []
        for child in children:
            child_columns = columns_of(self.toc, self.definitions[child])
            if column_differences(declared, child_columns):
                wider.append(child)
        problems = problems or list(findings.wider_children(root, wider))
        columns = as_table.usable_columns(declared, self.existing)
        owner = self.definitions[root].owner
        if not self.flags.restores_owners or owner not in self.facts.assumable:
            owner = ""
        schema, more = self._undo_schema([key])
        exclusions, about_exclusions = plan_exclusions(self.session, self.toc, {key: {root, *children}})
        journal = replace(as_table.journal_for(schema, key, columns, owner), exclusions=exclusions)
        found = [
            *problems,
            *more,
            *about_exclusions,
            *findings.missing_rows(self.without_rows, (), stop=not self.rows),
            findings.copy_created(root, key),
            *self._side_effects([], [key], journal, Recreation()),
        ]
        data = self._data_entries(root)
        for child in children:
            data += self._data_entries(child)
        return TablePlan(journal, {key: data}, found, replace(self.toc, entries=()))

    def _topmost_roots(self) -> list[RelationKey]:
        """Return the roots that do not inherit from another root."""
        children: list[RelationKey] = []
        for root in self.roots:
            children.extend(self.relations.children.get(root, ()))
        inherited = self.relations.with_children(children)
        topmost = [root for root in self.roots if root not in inherited]
        return topmost or self.roots

    def _find_live(self, tables: list[RestoredTable]) -> dict[RelationKey, LiveTable]:
        """Return those of the tables that exist in the target."""
        live: dict[RelationKey, LiveTable] = {}
        for table in tables:
            found = LiveTable.find(self.session, table)
            if found:
                live[table.key] = found
        return live

    def _parents_of_created(self, tables: list[RestoredTable]) -> set[RelationKey]:
        """Return the partitioned tables to which the restore attaches a partition that it creates."""
        parents: set[RelationKey] = set()
        for table in tables:
            parent = self.relations.parent.get(table.key)
            if table.created and parent:
                parents.add(parent)
        return parents

    def _journal(
        self,
        tables: list[RestoredTable],
        recreation: Recreation,
        anchors: list[Table],
        parents: set[RelationKey],
    ) -> tuple[Journal, list[Finding]]:
        """Return the journal of an in-place restore, and any blocking findings about its schema.

        It lists only those of the `parents` that exist in the target, which are among the `anchors`.
        """
        schema, problems = self._undo_schema([table.key for table in tables])
        journal = Journal(
            schema,
            "",
            tables,
            Step(drops=recreation.drop_statements(recreation.before_rows, self.relations)),
            Step(drops=recreation.drop_statements(recreation.after_rows, self.relations)),
            created=sorted(recreation.relations),
            parents=[table.key for table in anchors if table.key in parents],
            linked=self._linked_tables(recreation),
            sequences=sequences.positions_in(self._sequence_states(recreation)),
        )
        return journal, problems

    def _unknown_children(self, live: dict[RelationKey, LiveTable]) -> set[RelationKey]:
        """Return the child tables in the target that the archive does not define."""
        children = queries.child_tables(self.session, _tables_of(live))
        return {child.key for child in children} - self.relations.defined.keys()

    def _can_be_dropped(self) -> bool:
        selected = {_key(entry) for entry in self.selected if entry.kind in RELATIONS}
        return all(
            one.key in selected for one in queries.dependent_relations(self.session, self.live.values())
        )

    def _members(self, root: RelationKey) -> set[RelationKey]:
        """Return a table and its partitions in the archive, whether selected or not."""
        return self.relations.with_parts([root]) - self.relations.table.keys()

    def _is_affected(self, root: RelationKey) -> bool:
        selected = self._members(root) & self.definitions.keys()
        return any(key in self.rows or key not in self.live for key in selected)

    def _restored_table(self, root: RelationKey) -> RestoredTable:
        members = self._members(root)
        untouched = (members - self.definitions.keys()) | (members & self.without_rows & self.live.keys())
        columns = columns_of(self.toc, self.definitions[root])
        return RestoredTable(root, columns, root not in self.live, sorted(untouched))

    def _data_entries(self, root: RelationKey) -> list[tuple[Entry, Entry]]:
        keys = self._members(root) & self.rows.keys() & self.definitions.keys()
        in_archive_order = sorted(keys, key=lambda key: self.rows[key].dump_id)
        return [(self.definitions[key], self.rows[key]) for key in in_archive_order]

    def _recreation(self) -> tuple[Recreation, list[Entry]]:
        """Return the plan for recreating missing objects, and the archive entries left out of it.

        Those are the missing objects of existing tables, which only --clean creates.
        """
        objects = self._missing_objects()
        missing = self._missing_relations()
        if self._own_entries():
            schemas = {entry.schema for entry in missing if entry.kind == "TABLE"}
            missing += [entry for entry in objects.unattached_sequences(schemas) if entry not in missing]
        existing_tables = [self.definitions[key] for key in self.live]
        everything = objects.plan_recreation(missing, existing_tables)
        if self.flags.clean:
            return everything, []
        needed = objects.plan_recreation(missing)
        ids = {entry.dump_id for entry in needed.entries}
        left_out = [one for one in everything.entries if one.dump_id not in ids and self.existing.lacks(one)]
        return needed, left_out

    def _unmatched_partitions(
        self, tables: list[RestoredTable], live: dict[RelationKey, LiveTable]
    ) -> list[RelationKey]:
        """Return the partitions that the archive lacks, if the target lacks one that is to stay untouched."""
        found = []
        for table in tables:
            present = queries.find_tables(self.session, table.untouched) if table.untouched else []
            if table.key in live and len(present) < len(table.untouched):
                found += [one.key for one in live[table.key].leaves if one.key not in self.definitions]
        return found

    def _own_entries(self) -> Iterable[Entry]:
        """Return the archive's entries if it is of the target. Another database never had most of them."""
        return self.toc.entries if self.toc.dbname == self.facts.name else ()

    def _unlinked(self, left_out: list[Entry]) -> list[Link]:
        links = []
        for entry in left_out:
            child = self.relations.of.get(entry.dump_id)
            parent = referenced_table(entry) if entry.kind == "FK CONSTRAINT" else None
            if child and parent and child not in self.definitions:
                links.append((child, parent))
        return links

    def _missing_objects(self) -> MissingObjects:
        """Return a planner for missing objects, which may also use entries outside the selection."""
        unselective = replace(self.flags, tables=(), schemas=())
        allowed = {entry.dump_id for entry in restore_scope(self.toc, unselective, "existing").toc.entries}
        foreign = self.facts.roles - self.facts.assumable if self.flags.restores_owners else frozenset()
        return MissingObjects(self.toc, self.relations, self.existing, allowed, foreign)

    def _missing_relations(self) -> list[Entry]:
        """Return the selected relations that the target lacks, except those that belong to a table."""
        missing: list[Entry] = []
        for entry in self.selected:
            is_missing = entry.kind in RELATIONS and self.existing.lacks(entry)
            if is_missing and _key(entry) not in self.relations.table:
                missing.append(entry)
        return missing

    def _conflicts(
        self, tables: list[RestoredTable], live: dict[RelationKey, LiveTable], recreation: Recreation
    ) -> list[Finding]:
        """Return blockers for names already in use, detached partitions and tables that cannot be created."""
        taken = self._taken_names(recreation)
        attached = {one.key for one in queries.with_partitions(self.session, _tables_of(live))}
        members: set[RelationKey] = set()
        for table in tables:
            members |= self._members(table.key)
        detached = (members & self.live.keys()) - attached | self._former_children(live)
        blocked = {
            describe(entry, self.relations): reason
            for entry, reason in recreation.skipped.items()
            if entry.kind == "TABLE"
        }
        return list(findings.conflicts(taken, detached, blocked))

    def _former_children(self, live: dict[RelationKey, LiveTable]) -> set[RelationKey]:
        """Return the selected tables that inherit from a selected one only in the archive."""
        children: set[RelationKey] = set()
        for parent in live:
            children.update(live.keys() & self.relations.children.get(parent, ()))
        if not children:
            return set()
        return children - {child.key for child in queries.child_tables(self.session, _tables_of(live))}

    def _taken_names(self, recreation: Recreation) -> list[RelationKey]:
        """Return the names of indexes, identity sequences and tables that other relations already have."""
        taken: list[RelationKey] = []
        for entry in recreation.entries:
            if entry.kind in INDEXES:
                key = index_key(entry, self.relations)
                if self.existing.has(RELATION, *key):
                    taken.append(key)
        created = recreation.relations
        for key in self.relations.identities:
            if self.relations.table.get(key) in created and self.existing.has(RELATION, *key):
                taken.append(key)
        for table in self.live.values():
            if table.kind not in ("r", "p"):
                taken.append(table.key)
        return taken

    def _linked_tables(self, recreation: Recreation) -> list[RelationKey]:
        keys = [entry for entry in recreation.entries if entry.kind == "FK CONSTRAINT"]
        ends = {end for key in keys for end in (self.relations.of.get(key.dump_id), referenced_table(key))}
        return sorted(set(filter(None, ends)) - recreation.relations)

    def _sequence_states(self, recreation: Recreation) -> list[Entry]:
        """Return the SEQUENCE SET entries of owned sequences and of those that column defaults use."""
        entries = [*self.selected, *recreation.entries]
        ids = {dump_id for entry in entries for dump_id in (entry.dump_id, *entry.depends_on)}
        keys = {self.relations.of.get(dump_id) for dump_id in ids}
        return [
            self.toc.by_id[one]
            for key, states in self.relations.states.items()
            if key in keys
            for one in states
        ]

    def _undo_schema(self, tables: list[RelationKey]) -> tuple[str, list[Finding]]:
        """Return the schema for the undo tables ("" for a new one) and any blocking findings.

        A role that may not create schemas keeps the undo tables next to a selected table.
        """
        in_database, schemas = queries.get_create_privileges(self.session)
        usable = [schema for schema, _ in tables if schema in schemas]
        if in_database or not tables:
            return "", []
        return (usable[0], []) if usable else ("", [findings.no_undo_schema(self._role(), self.facts.name)])

    def _side_effects(
        self, family: list[Table], created: list[RelationKey], journal: Journal, recreation: Recreation
    ) -> list[Finding]:
        """Warn of event triggers, and of the publications that cover `family` or a table in `created`."""
        schemas = {schema for schema, _ in [*(table.key for table in family), *journal.created]}
        names = set(queries.list_publications(self.session, family, schemas) if family else ())
        if created:
            for name in queries.list_publications(self.session, [], schemas):
                if any(Exclusion(name, key) not in journal.exclusions for key in created):
                    names.add(name)
        names.update(self._rejoined_publications(recreation))
        return list(findings.side_effects(names, queries.list_event_triggers(self.session), journal))

    def _rejoined_publications(self, recreation: Recreation) -> set[str]:
        """Return the publications to which the restore adds a table again."""
        names = set()
        for entry in recreation.entries:
            for table in map(self.toc.by_id.get, entry.depends_on):
                if entry.kind == "PUBLICATION TABLE" and table and table.kind == "TABLE":
                    names.add(entry.name.rpartition(f" {table.name}")[0])
        return names

    def _role(self) -> str:
        return self.flags.role or self.facts.user


def _changed_columns(
    tables: list[RestoredTable], live: dict[RelationKey, LiveTable]
) -> dict[RelationKey, list[str]]:
    """Map each table whose columns differ between the archive and the target to the differences."""
    changed: dict[RelationKey, list[str]] = {}
    for table in tables:
        if table.key not in live:
            continue
        differences = column_differences(table.columns, list(live[table.key].columns))
        if differences:
            changed[table.key] = differences
    return changed


def _tables_of(live: dict[RelationKey, LiveTable]) -> list[Table]:
    return [one.table for one in live.values()]


def _leaf_keys(live: dict[RelationKey, LiveTable]) -> list[RelationKey]:
    """Return the tables and partitions that hold the rows of the live tables."""
    keys: list[RelationKey] = []
    for one in live.values():
        keys += [leaf.key for leaf in one.leaves]
    return keys


def _key(entry: Entry) -> RelationKey:
    return entry.schema, entry.name
