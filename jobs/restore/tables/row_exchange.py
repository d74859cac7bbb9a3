"""Exchange the rows of live tables with the rows kept in their undo tables.

A table restore, an undo and a redo are each one such switch. Constraints, triggers and rules that would
reject the new rows or change other tables are suspended during it, which a table's owner may do.

It all happens inside the caller's transaction, so other sessions never see anything suspended. After an error
the caller rolls back, so nothing is resumed then.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from psycopg import errors, sql

from jobs.restore.tables import move_rows
from jobs.restore.tables.later_definitions import lost_definition_risks, read_definitions
from jobs.restore.tables.move_rows import LiveTable
from jobs.restore.tables.moved_rows import doubled_row_risks, lost_partition_risks
from jobs.restore.tables.orphans import PostponedKeys
from jobs.restore.tables.reused_keys import Link, reused_key_risks, rewound_sequences
from jobs.runtime.interface import JobFailed
from jobs.runtime.risk_log import RiskLog
from jobs.target.tables import foreign_keys, journal, kept_access, queries, sequences
from jobs.target.tables.batches import run_together
from jobs.target.tables.exclusions import add_exclusions
from jobs.target.tables.foreign_keys import ForeignKey
from jobs.target.tables.journal import Journal, RestoredTable, Step
from jobs.target.tables.queries import Table
from jobs.target.tables.subscribers import subscriber_risks
from jobs.target.tables.transaction import LockTimeout, Rewrite, Transaction
from jobs.target.tables.triggers import refuse_during_repack
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.columns import column_differences
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name

# ruff: noqa: S608  the queries are built from constants


# Each query returns one statement that suspends and an array of statements that resume.
ENABLE = """CASE {} WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' WHEN 'D' THEN 'DISABLE'
    ELSE 'ENABLE' END"""
# Rows in a backup may violate a NOT VALID constraint. PostgreSQL drops inherited ones with their parent.
CONSTRAINTS = """
SELECT format('ALTER TABLE %%s DROP CONSTRAINT %%I', conrelid::regclass, conname), ARRAY[
    format('ALTER TABLE %%s ADD CONSTRAINT %%I %%s', conrelid::regclass, conname,
        pg_get_constraintdef(k.oid)),
    format('COMMENT ON CONSTRAINT %%I ON %%s IS %%L', conname, conrelid::regclass,
        obj_description(k.oid, 'pg_constraint'))]
FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid
WHERE conparentid = 0 AND coninhcount = 0 AND pg_has_role(c.relowner, 'USAGE') AND (
    confrelid = ANY (%(oids)s::oid[])
    OR conrelid = ANY (%(oids)s::oid[]) AND contype IN ('c', 'f') AND NOT convalidated)
ORDER BY k.oid
"""
FORCED_ROW_SECURITY = """
SELECT format('ALTER TABLE ONLY %%s NO FORCE ROW LEVEL SECURITY', oid::regclass),
    ARRAY[format('ALTER TABLE ONLY %%s FORCE ROW LEVEL SECURITY', oid::regclass)]
FROM pg_class WHERE oid = ANY (%(oids)s::oid[]) AND relforcerowsecurity AND pg_has_role(relowner, 'USAGE')
"""
# PostgreSQL 14 marks the copy of a trigger on a partition as internal, which only a superuser can disable.
# There, the trigger is dropped from the partitioned table and created again.
WITH_COPIES = """
WITH RECURSIVE family(root, member) AS (
    SELECT oid, oid FROM pg_trigger WHERE tgparentid = 0 AND NOT tgisinternal
    UNION ALL SELECT root, t.oid FROM family JOIN pg_trigger t ON t.tgparentid = member
), internal AS (
    SELECT root, member FROM family WHERE NOT current_setting('is_superuser')::bool AND root IN (
        SELECT root FROM family JOIN pg_trigger t ON t.oid = member
        WHERE t.tgisinternal AND t.tgrelid = ANY (%(oids)s::oid[]))
)"""
SET_TRIGGER = f"""format('ALTER TABLE ONLY %%s %%s TRIGGER %%I', t.tgrelid::regclass,
    {ENABLE.format("t.tgenabled")}, t.tgname)"""
TRIGGERS = f"""{WITH_COPIES}
SELECT format('ALTER TABLE ONLY %%s DISABLE TRIGGER %%I', tgrelid::regclass, tgname), ARRAY[{SET_TRIGGER}]
FROM pg_trigger t WHERE tgrelid = ANY (%(oids)s::oid[]) AND tgenabled <> 'D'
AND oid IN (SELECT member FROM family EXCEPT SELECT member FROM internal)
UNION ALL
SELECT format('DROP TRIGGER %%I ON %%s', r.tgname, r.tgrelid::regclass), ARRAY[
    pg_get_triggerdef(r.oid),
    format('COMMENT ON TRIGGER %%I ON %%s IS %%L', r.tgname, r.tgrelid::regclass,
        obj_description(r.oid, 'pg_trigger'))
] || ARRAY(SELECT {SET_TRIGGER} FROM internal i JOIN pg_trigger t ON t.oid = i.member
    WHERE i.root = r.oid AND t.tgenabled <> 'O')
FROM pg_trigger r WHERE r.oid IN (SELECT root FROM internal)
"""
RULES = f"""
SELECT format('ALTER TABLE ONLY %%s DISABLE RULE %%I', ev_class::regclass, rulename), ARRAY[
    format('ALTER TABLE ONLY %%s %%s RULE %%I', ev_class::regclass, {ENABLE.format("ev_enabled")}, rulename)]
FROM pg_rewrite WHERE ev_class = ANY (%(oids)s::oid[]) AND ev_enabled <> 'D'
"""

LOCK_ATTEMPTS = 5
ALREADY_DROPPED = (errors.UndefinedObject, errors.UndefinedTable, errors.UndefinedFunction)


@contextmanager
def suspended(session: Session, tables: Iterable[Table], *lookups: str) -> Iterator[None]:
    """Suspend constraints, triggers, rules or forced row security on `tables` inside the block.

    `lookups` are the queries that find what to suspend. Resuming validates foreign keys.
    """
    values = {"oids": [table.oid for table in tables]}
    found = [row for query in lookups for row in session.execute(query, values)]
    run_together(session, [statement for statement, _ in found])
    yield
    resuming = []
    for _, statements in found:
        resuming += statements
    run_together(session, resuming)


@dataclass(frozen=True)
class AffectedTables:
    """The tables affected by a table restore, undo or redo.

    `family` holds the selected tables with their partitions and ancestors, and `referencing` the other tables
    that have a foreign key to them.
    """

    family: list[Table]
    referencing: list[Table]

    @classmethod
    def find(cls, session: Session, tables: list[Table]) -> AffectedTables:
        related = queries.with_ancestors(session, tables) + queries.with_partitions(session, tables)
        family = list(dict.fromkeys(related))
        return cls(family, [one for one in queries.referencing_tables(session, family) if one not in family])

    @property
    def locked(self) -> list[Table]:
        return [table for table in self.family + self.referencing if table.owned and table.kind != "f"]


@dataclass(frozen=True)
class SwitchResult:
    """The result of a table restore, undo or redo.

    It holds the saved journal, the oid of the journal's table, and the tables that had rows before and have
    none now.
    """

    journal: Journal
    oid: int
    emptied: list[RelationKey]


def switch(
    transaction: Transaction, journal: Journal, risks: RiskLog, unlinked: Sequence[Link] = ()
) -> SwitchResult:
    """Exchange the rows of the live tables with those in their undo tables, without committing.

    This performs a table restore, undo or redo, and moves the journal to its next generation. It raises
    `RiskStop` before it advances a sequence. `unlinked` is for `reused_key_risks`.
    """
    return _Switch(transaction, journal).run(risks, unlinked)


def _lock_tables(session: Session, tables: list[Table]) -> None:
    """After a deadlock, release all locks and start with the table that the application locks first."""
    for _ in range(LOCK_ATTEMPTS):
        try:
            with session.transaction():
                for table in tables:
                    session.execute(sql.SQL("LOCK TABLE ONLY {}").format(table.identifier))
        except errors.DeadlockDetected:
            tables = [table, *(other for other in tables if other != table)]
        except errors.LockNotAvailable:
            break
        else:
            return
    raise LockTimeout(f"Another session holds a lock on {qualified_name(table.key)}.")


class _Switch:
    def __init__(self, transaction: Transaction, journal: Journal) -> None:
        self.transaction, self.session = transaction, transaction.session
        self.old, self.new = journal, replace(journal, generation=journal.generation + 1)
        self.restoring = self.new.is_restored
        self.outgoing = [table for table in journal.tables if not (table.created and self.restoring)]
        self.incoming = [table for table in journal.tables if self.restoring or not table.created]

    def run(self, risks: RiskLog, unlinked: Sequence[Link]) -> SwitchResult:
        affected = self._lock()
        risks.add(*subscriber_risks(self.session, [self._live_table(one).table for one in self.outgoing]))
        self._as_locked = {table.oid: table for table in affected.family}
        self.new = replace(self.new, sequences=sequences.furthest_positions(self.session, self.old.sequences))
        dropped: list[RelationKey] = []
        if not self.restoring:
            dropped = self.old.created
            self._require_kept(queries.find_tables(self.session, dropped))
            if self.old.definitions is not None:
                current = read_definitions(self.session, dropped)
                risks.add(*lost_definition_risks(self.old.definitions, current))
            self._drop(self.old.after_rows.drops)
        keys = {table.key: self._incoming_keys(self._live_table(table)) for table in self.outgoing}
        family = [table for table in affected.family if table.key not in dropped]
        validated = family + affected.referencing + queries.find_tables(self.session, self.old.linked)
        foreign = [table for table in affected.referencing if not table.owned]
        with suspended(self.session, validated, FORCED_ROW_SECURITY):
            with (
                suspended(self.session, family, CONSTRAINTS),
                foreign_keys.forbid_cascades(self.session, foreign),
            ):
                emptied = self._exchange_rows(keys, family)
            if self.restoring and self.old.after_rows.script:
                self._complete_created(risks)
            exchanged = self._with_previous_rows()
            risks.add(*doubled_row_risks(self.session, exchanged))
            risks.add(*lost_partition_risks(self.old.filled, [live for live, _ in exchanged]))
            if self.old.generation == 0:
                self.new = replace(self.new, rewound=rewound_sequences(self.session, self.old.sequences))
            risks.add(*reused_key_risks(self.session, exchanged, self.new, unlinked))
        risks.decide()
        if self.restoring and self.new.created:
            self.new = replace(self.new, definitions=read_definitions(self.session, self.new.created))
        for table in self.incoming:
            self.session.execute(sql.SQL("DROP TABLE {}").format(sql.Identifier(*self.old.undo_table(table))))
        oid = journal.save(self.session, self.new)
        sequences.advance(self.session, self.new.sequences)
        return SwitchResult(self.new, oid, emptied)

    def _with_previous_rows(self) -> list[tuple[LiveTable, sql.Composed | None]]:
        found = []
        for table in self.incoming:
            live = self._live_table(table)
            previous = live.typed_subquery(self.new.undo_table(table)) if table in self.outgoing else None
            found.append((live, previous))
        return found

    def _lock(self) -> AffectedTables:
        """Lock the affected tables, and check that the selected ones still have the expected columns."""
        anchors = [table.key for table in self.outgoing] + self.old.parents
        tables = queries.find_tables(self.session, anchors)
        oids = [table.oid for table in tables]
        # pg_repack holds a lock, and the application would queue behind a wait for it.
        refuse_during_repack(self.session, oids)
        _lock_tables(self.session, AffectedTables.find(self.session, tables).locked)
        refuse_during_repack(self.session, oids)  # One may have started meanwhile.
        for restored in self.outgoing:
            if changed := column_differences(restored.columns, list(self._live_table(restored).columns)):
                raise JobFailed(
                    f"The columns of {qualified_name(restored.key)} have changed: {'; '.join(changed)}."
                )
        return AffectedTables.find(self.session, queries.find_tables(self.session, anchors))

    def _require_kept(self, dropped: list[Table]) -> None:
        """Refuse to drop a table whose rows would not be kept, such as a partition that was detached."""
        kept = {leaf for table in self.outgoing for leaf in self._live_table(table).leaves}
        for table in queries.with_partitions(self.session, dropped):
            if table.kind == "r" and table not in kept:
                raise JobFailed(
                    f"Undo would drop {qualified_name(table.key)}, which was attached or detached after "
                    "the restore."
                )

    def _exchange_rows(
        self, keys: dict[RelationKey, list[ForeignKey]], family: list[Table]
    ) -> list[RelationKey]:
        """Replace the live rows, and return the tables of `family` that had rows and have none now.

        `keys` are the foreign keys that refer to each outgoing table.
        """
        # Where another role's foreign key cannot be dropped, the referenced rows must stay in place.
        fixed: dict[RelationKey, ForeignKey] = {}
        for table, referring in keys.items():
            for key in referring:
                if not key.owned:
                    fixed[table] = key
        had_rows = self._remove_rows(fixed)
        self.new = replace(self.new, filled=[table.key for table in had_rows])
        self._switch_definitions()
        self._load_rows(fixed)
        self._check_unvalidated(keys)
        return [one.key for one in had_rows if one in family and move_rows.is_empty(self.session, one)]

    def _remove_rows(self, fixed: dict[RelationKey, ForeignKey]) -> list[Table]:
        """Save the live rows in undo tables, then delete them from the live tables.

        Return the tables and partitions that had any rows.
        """
        had_rows = []
        published = queries.may_be_decoded(self.session)
        with self._suspend_side_effects(self.outgoing) as tables:
            for table, live in tables:
                undo = self.new.undo_table(table)
                had_rows += move_rows.save_undo_rows(self.session, live, undo, published=published)
                kept_access.share_rows(self.session, {self._as_locked[live.table.oid]: [undo]}, to_owner=True)
            for table, live in tables:
                if table not in self.incoming:
                    continue  # The table itself is about to be dropped.
                if table.key in fixed:
                    move_rows.delete_absent(self.session, live, self.old.undo_table(table), fixed[table.key])
                else:
                    move_rows.delete(self.session, live)
        return had_rows

    def _switch_definitions(self) -> None:
        if not self.restoring:
            self._drop(self.old.before_rows.drops)
        elif self.old.before_rows.script:
            self._create(self.old.before_rows)

    def _complete_created(self, risks: RiskLog) -> None:
        """Create the objects that come after the rows, with the foreign keys last."""
        keys = PostponedKeys(
            self.session, self.new, lambda tables: suspended(self.session, tables, TRIGGERS, RULES)
        )
        self._create(self.old.after_rows, keys.postpone)
        created = queries.find_tables(self.session, self.old.created)
        with suspended(self.session, created, FORCED_ROW_SECURITY):
            risks.add(*keys.add(created))

    def _create(self, step: Step, rewrite: Rewrite = bytes) -> None:
        self.transaction.create(step.script, rewrite, reset=self.old.reset_privileges)
        add_exclusions(self.session, self.old.exclusions)

    def _load_rows(self, fixed: dict[RelationKey, ForeignKey]) -> None:
        with self._suspend_side_effects(self.incoming) as tables:
            for table, live in tables:
                if table.key in fixed:
                    move_rows.merge(self.session, live, self.old.undo_table(table), fixed[table.key])
                else:
                    move_rows.insert(self.session, live, self.old.undo_table(table))

    def _check_unvalidated(self, keys: dict[RelationKey, list[ForeignKey]]) -> None:
        """Check NOT VALID foreign keys for newly orphaned rows, because adding them again does not."""
        replaced = {table.key for table in self.incoming}
        for table in self.incoming:
            for key in keys.get(table.key, []):
                if key.owned and not key.validated and (key.schema, key.table) not in replaced:
                    live = self._live_table(table)
                    previous = live.typed_subquery(self.new.undo_table(table))
                    foreign_keys.require_no_new_orphans(self.session, key, previous, live.source)

    @contextmanager
    def _suspend_side_effects(
        self, tables: list[RestoredTable]
    ) -> Iterator[list[tuple[RestoredTable, LiveTable]]]:
        """Let rows of `tables` be read and written without their triggers, rules or policies."""
        found = [(table, self._live_table(table)) for table in tables]
        tree = queries.with_partitions(self.session, [live.table for _, live in found])
        with suspended(self.session, tree, TRIGGERS, RULES, FORCED_ROW_SECURITY):
            yield found

    def _incoming_keys(self, live: LiveTable) -> list[ForeignKey]:
        return foreign_keys.incoming_keys(
            self.session, AffectedTables.find(self.session, [live.table]).family
        )

    def _drop(self, statements: list[str]) -> None:
        for statement in statements:
            with suppress(*ALREADY_DROPPED), self.session.transaction():
                self.session.execute(statement.encode())

    def _live_table(self, table: RestoredTable) -> LiveTable:
        live = LiveTable.find(self.session, table)
        if live is None:
            raise JobFailed(f"Table {qualified_name(table.key)} was dropped or renamed.")
        return live
