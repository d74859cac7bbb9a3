"""Random mistakes are reverted, undone and redone exactly as an independent model predicts.

A mistake is a transaction, a set of transactions or a period. Some repairs adjust counters.

REPAIR_DRAWS=500 runs the seeds 0 to 499 on PostgreSQL 14 to 18, as `make repairs` does. REPAIR_SEEDS="7 312"
runs only those. A seed decides the major version, the kind of mistake and every statement.
"""

import os
import re
import traceback
from collections import Counter
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from random import Random

import pytest
from django.contrib.auth.models import User

from jobs.errors import Conflict
from jobs.repair.enqueue import enqueue_repair
from jobs.repair.order import RepairOrder, recorded_report
from jobs.requests.repair import read_repair_choices
from jobs.undo.operations import drop_previous, redo, undo
from tests import servers
from tests.exact_values import session_at
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.indexing import Follower, tools_of
from tests.jobs.pitr.recovering import run_queued, shared_source
from tests.jobs.pitr.sources import SHOP
from tests.jobs.repair.drawn import mistakes, tables
from tests.jobs.repair.drawn.judge import Answer, assert_rows, judge
from tests.jobs.repair.drawn.model import Change, Prediction
from tests.jobs.repair.drawn.statements import ENDINGS, UNSAFE
from tests.jobs.repair.drawn.writer import Writer
from tests.jobs.repair.streamed import Streamed

pytestmark = pytest.mark.slow

DRAWS = int(os.environ.get("REPAIR_DRAWS", "0"))
SEEDS = range(DRAWS) or [int(seed) for seed in os.environ.get("REPAIR_SEEDS", "4 19 34 49 5 20 95").split()]
TRANSACTION, SET, TIMES = "transaction", "set", "period between times"
DUMPS, UNTIL_NOW = WITHOUT_WAL = "period between dumps", "period until now"
COMMON_KINDS = [TRANSACTION, TRANSACTION, TRANSACTION, SET, SET, SET, DUMPS, DUMPS, DUMPS]
KINDS = [*COMMON_KINDS, TIMES, *COMMON_KINDS, UNTIL_NOW]
CASES_PER_BACKUP = 5
SEGMENT_BYTES = 2**20
LITTLE_MEMORY = {"shared_buffers": "4MB", "max_prepared_transactions": "2", "max_locks_per_transaction": "64"}
# Under these settings, some values are written or read inexactly.
SETTINGS = {
    "extra_float_digits": "-5",
    "DateStyle": "SQL, DMY",
    "IntervalStyle": "sql_standard",
    "TimeZone": "Asia/Kathmandu",
    "array_nulls": "off",
    "xmloption": "document",
    "bytea_output": "escape",
}


def major_of(seed: int) -> int:
    return servers.TEST_MAJOR or servers.MAJORS[seed % 5]


def kind_of(seed: int) -> str:
    return KINDS[seed // 5 % len(KINDS)]


class Case:
    """A sixth of the single transactions do more than change rows, and a third may conflict."""

    def __init__(self, shop: Streamed, writer: Writer, seed: int) -> None:
        self.shop, self.writer, self.random, self.session = shop, writer, writer.random, writer.session
        self.kind = kind_of(seed)
        self.ending = ENDINGS[(seed + seed // 100) % len(ENDINGS)] if seed // 5 % 20 == 0 else ""
        self.is_calm = seed // 5 % 10 != 1 if self.kind == TRANSACTION else self.random.random() < 0.5

    def run(self) -> list[str]:
        """Return the outcomes of the revert, and of its Undo and Redo."""
        self.writer.fill()
        self._maintain()
        self.mistake = self._make_mistake()
        changes = self.mistake.changes
        self.counters = self._draw_counters(changes)
        schema = tables.with_counters(self.counters)
        if self.kind != UNTIL_NOW:
            self.writer.write_later(schema, changes, calm=self.is_calm)
        self._maintain()
        if self.kind not in WITHOUT_WAL:
            self.shop.store()
        if self.ending == UNSAFE:
            self._assert_refused_as_unsafe()
            return ["revert refused as unsafe"]
        outcomes = []
        attempts = {
            "revert": self._revert,
            "undo": partial(self._switch, undo),
            "redo": partial(self._switch, redo),
            "second undo": partial(self._switch, undo),
        }
        skipped = []  # by the first Undo
        for name, attempt in attempts.items():
            if name == "second undo" and not skipped:
                break
            changes = changes + skipped if name == "second undo" else changes
            self.writer.log += [f"-- {name} of these changes", *(f"-- {change}" for change in changes)]
            expected = judge(self.session, changes, attempt, reverses=name != "revert", schema=schema)
            skipped += [step.change for step in expected.conflicts if name == "undo"]
            outcomes += self._describe(name, expected)
            if not (changes := expected.changes):
                break
            self.writer.write_later(schema, changes, calm=self.random.random() < 0.5)
        self.row.refresh_from_db()
        if self.row.kept_name:  # Its tables would slow down the later cases.
            drop_previous(self.row, by=self.shop.user)
        return outcomes

    def _make_mistake(self) -> mistakes.Mistake:
        shop, writer = self.shop, self.writer
        if self.kind == TRANSACTION:
            return mistakes.one_transaction(shop, writer, calm=self.is_calm, ending=self.ending)
        if self.kind == SET:
            return mistakes.several_transactions(shop, writer)
        if self.kind == TIMES:
            return mistakes.period_between_times(shop, writer)
        return mistakes.period_after_dump(shop, writer, until_now=self.kind == UNTIL_NOW)

    def _draw_counters(self, changes: list[Change]) -> list[tuple[str, str]]:
        if not self.writer.counting:
            return []
        changed = {change.table for change in changes}
        possible = [(table, column) for table, column in tables.COUNTERS if table in changed]
        counters = [counter for counter in possible if self.random.random() < 0.8]
        self.writer.log.append(f"-- adjusting {counters}")
        return counters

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

    @cached_property
    def _order(self) -> RepairOrder:
        """Both attempts use one order, because finding a small transaction reads the stored WAL."""
        counters = [f"{tables.quote(table)}.{column}" for table, column in self.counters]
        choices = read_repair_choices(preview=False, adjust_columns=counters, **self.mistake.selection)
        return self.mistake.order(choices)

    def _run_job(self, skip_conflicts: bool) -> None:
        policy = replace(self._order.policy, skip_conflicts=skip_conflicts)
        enqueue_repair(replace(self._order, policy=policy), by=self.shop.user)
        self.row = run_queued()

    def _revert(self, skip_conflicts: bool) -> Answer:
        self._run_job(skip_conflicts)
        is_refused = self.row.repair["stopped_by_conflicts"]
        assert self.row.status == ("failed" if is_refused else "completed"), self.row.error
        return Answer(is_refused, recorded_report(self.row.repair))

    def _switch(self, action, skip_conflicts: bool) -> Answer:
        self.row.refresh_from_db()
        try:
            action(self.row, by=self.shop.user, unlimited=True, skip_conflicts=skip_conflicts)
        except Conflict as error:
            if "with conflicts" not in str(error):
                raise
            self.writer.log.append(f"-- {error}")
            return Answer(is_refused=True)
        self.row.refresh_from_db()
        return Answer(False, recorded_report(self.row.repair, "undo"))

    def _assert_refused_as_unsafe(self) -> None:
        live = tables.snapshot(self.session)
        self._run_job(skip_conflicts=True)
        assert self.row.status == "failed"
        assert "large object" in self.row.error, self.row.error
        assert_rows(self.session, live)


class SmallSource(Streamed):
    """Each revert unpacks, copies and starts the server several times, so it is as small as possible."""

    def __init__(self, source: servers.TestServer, user: User, folder: Path) -> None:
        source.stop("fast")
        cluster = source.cluster
        reset = tools_of(source).run(
            "pg_resetwal", "--wal-segsize=1", str(cluster.data), account=cluster.account
        )
        assert reset.returncode == 0, reset.stderr
        source.start()
        super().__init__(source, user, folder)
        self.server.segment_bytes = SEGMENT_BYTES
        origins = "max_active_replication_origins" if source.major >= 18 else "max_replication_slots"
        self.server.recovery_settings = LITTLE_MEMORY | {origins: "10"}
        self.server.save()
        self.admin("ALTER DATABASE template1 IS_TEMPLATE false")
        source.drop_database("template1")

    def follow(self) -> None:
        self.follower = Follower(self.source, self.folder, size=SEGMENT_BYTES)
        self.follower.lsn -= self.follower.lsn % SEGMENT_BYTES

    def back_up_again(self) -> None:
        self.admin("VACUUM")
        backup = base_backups.start(self.server).result()
        assert backup.status == "completed", backup.error


def run_case(shop: Streamed, writer: Writer, seed: int) -> list[str]:
    """Return the outcomes of a case. Print a mismatch with its statements."""
    try:
        return Case(shop, writer, seed).run()
    except Exception as error:  # noqa: BLE001  # One mismatch must not hide the others.
        text = "\n".join([f"Seed {seed}:", *writer.log, *traceback.format_exception(error)])
        print(re.sub(r"(\w{8})\w{500,}(\w)", r"\1...\2", text), flush=True)
        return ["mismatch"]


@pytest.mark.parametrize("major", sorted(set(map(major_of, SEEDS)), reverse=True))
def test_random_mistakes_are_reverted_undone_and_redone_as_the_model_predicts(
    major, transactional_db, superuser, tmp_path
):
    seeds, outcomes = [seed for seed in SEEDS if major_of(seed) == major], Counter()
    # These come last, so that their WAL is never stored or replayed.
    seeds.sort(key=lambda seed: kind_of(seed) in WITHOUT_WAL)
    with shared_source(major) as source:
        shop, url = SmallSource(source, superuser, tmp_path), source.url(SHOP)
        with session_at(url) as session, session_at(url) as bystander:
            tables.create_tables(session)
            for name, value in SETTINGS.items():
                session.execute(f"ALTER DATABASE {SHOP} SET {name} = '{value}'")
            shop.back_up()
            for number, seed in enumerate(seeds):
                if number and number % CASES_PER_BACKUP == 0 and kind_of(seed) not in WITHOUT_WAL:
                    shop.back_up_again()
                random = Random(seed)  # noqa: S311
                writer = Writer(session, bystander, random, counting=random.random() < 0.5)
                outcomes.update(run_case(shop, writer, seed))
    print(f"\nPostgreSQL {major}, {len(seeds)} cases: {dict(sorted(outcomes.items()))}")
    assert not outcomes["mismatch"]
    transactions = [seed for seed in seeds if kind_of(seed) == TRANSACTION]
    assert outcomes[f"{TRANSACTION} exact"] >= 0.5 * len(transactions) or not DRAWS
