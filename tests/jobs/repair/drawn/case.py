"""One drawn case: a mistake, later writes, and the repair with its Undo and Redo."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property, partial
from typing import Any

from jobs.errors import Conflict
from jobs.repair.enqueue import enqueue_repair
from jobs.repair.orders.order import RepairOrder, recorded_report
from jobs.requests.repair import build_apply, read_repair_choices
from jobs.undo.operations import drop_previous, redo, undo
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.drawn import choosing, mistakes, tables
from tests.jobs.repair.drawn.columns import ColumnChange
from tests.jobs.repair.drawn.judge import Answer, assert_rows, judge
from tests.jobs.repair.drawn.model import Change, Schema, Task
from tests.jobs.repair.drawn.prediction import Prediction
from tests.jobs.repair.drawn.selection import Part, Selection, narrow, parts_of
from tests.jobs.repair.drawn.sources import States
from tests.jobs.repair.drawn.statements import (
    DELETE_AND_RESTART,
    ENDINGS,
    RESTART,
    TRUNCATE,
    UNSAFE,
    reimport,
)
from tests.jobs.repair.drawn.tables import SCHEMA
from tests.jobs.repair.drawn.writer import Writer
from tests.jobs.repair.streamed import Streamed

TRANSACTION, SET, TIMES, TIME = "transaction", "set", "period between times", "state at a time"
DUMPS, UNTIL_NOW, DUMP = WITHOUT_WAL = "period between dumps", "period until now", "state in a dump"
COMPARED_WITH_LIVE = (UNTIL_NOW, DUMP, TIME)
KINDS = [
    *(TRANSACTION, TRANSACTION, TRANSACTION, SET, SET, DUMP, DUMPS, DUMPS, UNTIL_NOW, TIMES),
    *(TRANSACTION, TRANSACTION, TRANSACTION, SET, SET, SET, DUMPS, DUMPS, DUMP, TIME),
]

# The model predicts the rows of a user who accepts these, and who allows duplicates. It does not know
# bookkeeping columns, which test_bookkeeping.py covers, so a later write to bookings.version is a conflict.
ACCEPTED = ("last-copies", "skipped-triggers")


def kind_of(seed: int) -> str:
    return KINDS[seed // 5 % len(KINDS)]


class Case:
    """A sixth of the single transactions have one of the `ENDINGS`, and a third may conflict.

    `selection` is given with the source. If the case applies a preview, it gives `narrower` with that.
    """

    def __init__(self, shop: Streamed, writer: Writer, seed: int) -> None:
        self.shop, self.writer, self.random, self.session = shop, writer, writer.random, writer.session
        self.kind = kind_of(seed)
        self.ending = ENDINGS[(seed + seed // 100) % len(ENDINGS)] if seed // 5 % 20 == 0 else ""
        self.is_calm = seed // 5 % 10 != 1 if self.kind == TRANSACTION else self._chance(0.5)
        self.is_previewed = self.ending != UNSAFE and self._chance(0.35)
        self.selection = self.narrower = Selection()
        self.column = ColumnChange(writer)
        self.trust_keys = False
        self.is_restarted = False
        self.counters: list[tuple[str, str]] = []
        self.outcomes: list[str] = []

    def run(self) -> list[str]:
        """Return the features that were drawn, and the outcomes of the revert, its Undo and its Redo."""
        self.writer.fill()
        self._maintain()
        self.first_members = tables.snapshot(self.session)["members"]
        self.mistake = self._make_mistake()
        self.source = self.mistake.source
        if self.ending == UNSAFE:
            self._assert_refused_as_unsafe()
            return ["revert refused as unsafe"]
        try:
            self._choose()
            schema = tables.with_counters(self.counters)
            # Otherwise, later writes would be a part of the mistake.
            if self.is_previewed or self.kind not in COMPARED_WITH_LIVE:
                self._write_later(schema)
            self._maintain()
            self._store_wal()
            self._revert_and_switch(schema)
        finally:
            self.column.restore()
        self.row.refresh_from_db()
        if self.row.kept_name:  # Its tables would slow down the later cases.
            drop_previous(self.row, by=self.shop.user)
        return self.outcomes

    def _chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def _record(self, feature: str) -> None:
        self.outcomes.append(f"drawn: {feature}")
        self.writer.log.append(f"-- {feature}")

    def _make_mistake(self) -> mistakes.Mistake:
        shop, writer = self.shop, self.writer
        if self.kind == SET:
            return mistakes.several_transactions(shop, writer)
        statements = self.ending or self._draw_reimport()
        if self.kind == TRANSACTION:
            return mistakes.one_transaction(shop, writer, calm=self.is_calm, ending=statements)
        if self.kind in (TIMES, TIME):
            return mistakes.after_time(shop, writer, statements, is_period=self.kind == TIMES)
        return mistakes.after_dump(
            shop, writer, statements, is_period=self.kind != DUMP, until_now=self.kind != DUMPS
        )

    def _draw_reimport(self) -> str:
        if not self._chance(0.35):
            return ""
        self.trust_keys = self._chance(0.2)
        if self.trust_keys:
            self._record("--trust-keys")
        if self.kind in (TIMES, TIME) or self._chance(0.5):
            self._record("TRUNCATE RESTART IDENTITY in the mistake")
            return reimport(self.random, TRUNCATE)
        self._record("sequence restarted in the mistake")
        return reimport(self.random, DELETE_AND_RESTART)

    def _choose(self) -> None:
        """Draw the options of the repair, and a column that changes before or after its preview."""
        changes_column_first = not self.is_previewed or self._chance(0.5)
        if changes_column_first:
            self._change_column(self.source.all_changes(SCHEMA), is_stored=False)
            self.source = self.column.forget_in_source(self.source)
        if isinstance(self.source, States):
            self.selection = choosing.for_states(
                self.random, self.source, is_wide=self.is_previewed, trust_keys=self.trust_keys
            )
        elif self._chance(0.5):
            self.selection = choosing.for_changes(
                self.random, self._task().changes, is_wide=self.is_previewed
            )
        if self.column.table not in (self.selection.tables or SCHEMA):
            self.column.options = {}
        self._record_selection(self.kind, self.selection)
        if self.is_previewed:
            self._preview()
            if not changes_column_first and not self.selection.columns:
                self._change_column(self._task().changes, is_stored=True)
            self.narrower = choosing.for_apply(self.random, self._task().changes, self.selection)
            self._record_selection("--apply", self.narrower)
        self._record_column()
        if self.writer.counting and self.kind not in COMPARED_WITH_LIVE:
            self._draw_counters()

    def _record_selection(self, subject: str, selection: Selection) -> None:
        self.writer.log.append(f"-- {selection}")
        for feature in choosing.features(selection):
            self._record(f"{subject} with {feature}")

    def _change_column(self, changes: list[Change], *, is_stored: bool) -> None:
        if self._chance(0.45):
            self.column.draw(changes, has_numbers=self.kind in (TRANSACTION, SET), is_stored=is_stored)

    def _record_column(self) -> None:
        """Count a changed column only if the repair meets it."""
        if any(change.table == self.column.table for change in self._task().changes):
            self._record("column dropped" if self.column.is_dropped else "column renamed")
            if self.column.options:
                self._record("--map-column")

    def _draw_counters(self) -> None:
        changed = {(table, column) for table, _, column in parts_of(self._task().changes)}
        self.counters = [one for one in tables.COUNTERS if one in changed and self._chance(0.8)]
        self.writer.log.append(f"-- adjusting {self.counters}")

    def _task(self) -> Task:
        """Return what the repair has to take back, given the choices so far and the live rows."""
        live = tables.snapshot(self.session)
        task = self.source.task(SCHEMA, self.selection, live, trust_keys=self.trust_keys)
        return narrow(SCHEMA, self.column.forget_in_task(task), self.narrower, live)

    def _write_later(self, schema: Schema) -> None:
        task = self._task()
        loses_members = ("members", "deleted", "") in parts_of(task.changes)
        if self._chance(0.6 if loses_members else 0.1):
            self._record("sequence restarted after the mistake")
            self.writer.execute(RESTART)
            self.is_restarted = True
            for _ in range(self.random.randrange(3)):
                self.writer.execute("INSERT INTO members (points) VALUES (0) ON CONFLICT DO NOTHING")
        self.writer.write_later(schema, task, calm=self.is_calm)

    def _store_wal(self) -> None:
        if self.kind not in WITHOUT_WAL:
            self.shop.store()

    def _revert_and_switch(self, schema: Schema) -> None:
        attempts = {
            "revert": self._revert,
            "undo": partial(self._switch, undo),
            "redo": partial(self._switch, redo),
            "second undo": partial(self._switch, undo),
        }
        task = self._task()
        skipped = []  # by the first Undo
        if self.is_restarted and not self.trust_keys:
            next_key = tables.next_keys(self.session)["members"]
            task = replace(task, reissued=[row for row in self.first_members if int(row["id"]) < next_key])
            if self.kind == DUMPS:
                task = replace(task, in_later_backup=self.source.after["members"])
        for name, attempt in attempts.items():
            if name == "second undo":
                if not skipped:
                    break
                task = replace(task, changes=task.changes + skipped)
            self.writer.log += [f"-- {name} of these changes", *(f"-- {change}" for change in task.changes)]
            expected = judge(self.session, task, attempt, schema=schema)
            skipped += [step.change for step in expected.conflicts if name == "undo"]
            self.outcomes += self._describe(name, expected)
            if not expected.changes:
                break
            task = Task(expected.changes, reverses=True)
            self.writer.write_later(schema, task, calm=self._chance(0.5))

    def _describe(self, name: str, expected: Prediction) -> list[str]:
        """Return an attempt's outcome, and the rules that it exercised."""
        subject = self.kind if name == "revert" else name
        outcomes = {f"{subject} {'refused, then skipped conflicts' if expected.conflicts else 'exact'}"}
        outcomes.update(f"conflict: {step.conflict}" for step in expected.conflicts)
        if expected.adjusts:
            outcomes.add(f"{name} adjusted a counter")
        return list(outcomes)

    def _maintain(self) -> None:
        table = tables.quote(self.random.choice(list(tables.SCHEMA)))
        choices = ["SELECT", "CHECKPOINT", "VACUUM FREEZE " + table, "VACUUM FULL " + table]
        self.shop.admin(self.random.choice(choices))

    def _source_options(self) -> dict[str, Any]:
        options = choosing.options(self.selection, self.column.name_of) | self.column.options
        if self.trust_keys:
            options["trust_keys"] = True
        return options

    def _preview(self) -> None:
        self._store_wal()
        live, keys = tables.snapshot(self.session), tables.next_keys(self.session)
        self._run(self.mistake.order(read_repair_choices(preview=True, **self._source_options())))
        assert self.row.status == "completed", self.row.error
        assert_rows(self.session, live)
        assert tables.next_keys(self.session) == keys, "The preview has moved a sequence."
        self.part_ids: dict[Part, str] = {}
        for part in recorded_report(self.row.repair_record.result).parts:
            column = self.column.first_name("".join(part.columns))
            self.part_ids[tables.unqualified(part.table), part.kind, column] = part.id

    @cached_property
    def _order(self) -> RepairOrder:
        """Both attempts use one order, because finding a small transaction reads the stored WAL."""
        counters = [choosing.qualified(*counter, self.column.name_of) for counter in self.counters]
        read = partial(read_repair_choices, preview=False, adjust_columns=counters)
        if not self.is_previewed:
            return self.mistake.order(read(**self._source_options()))
        options = choosing.options(self.narrower, self.column.name_of) | self.column.options
        groups = [self.part_ids[part] for part in self.narrower.parts]
        return build_apply(self.row, read(groups=groups, **options), by=self.shop.user)

    def _run_job(self, skip_conflicts: bool) -> None:
        self._run(replace(self._order, policy=replace(self._order.policy, skip_conflicts=skip_conflicts)))

    def _run(self, order: RepairOrder) -> None:
        with self.column.renamed():
            policy = replace(order.policy, allow_duplicates=True, keep_bookkeeping=False)
            enqueue_repair(replace(order, policy=policy, accept=ACCEPTED), by=self.shop.user)
            self.row = run_queued()

    def _revert(self, skip_conflicts: bool) -> Answer:
        self._run_job(skip_conflicts)
        is_refused = self.row.repair["stopped_by_conflicts"]
        assert self.row.status == ("failed" if is_refused else "completed"), self.row.error
        return Answer(is_refused, recorded_report(self.row.repair_record.result))

    def _switch(self, action, skip_conflicts: bool) -> Answer:
        self.row.refresh_from_db()
        try:
            with self.column.renamed():
                action(
                    self.row,
                    by=self.shop.user,
                    unlimited=True,
                    skip_conflicts=skip_conflicts,
                    accept=ACCEPTED,
                )
        except Conflict as error:
            if "with conflicts" not in str(error):
                raise
            self.writer.log.append(f"-- {error}")
            return Answer(is_refused=True)
        self.row.refresh_from_db()
        return Answer(False, recorded_report(self.row.repair_record.undo))

    def _assert_refused_as_unsafe(self) -> None:
        self._store_wal()
        live = tables.snapshot(self.session)
        self._run_job(skip_conflicts=True)
        assert self.row.status == "failed"
        assert "large object" in self.row.error, self.row.error
        assert_rows(self.session, live)
