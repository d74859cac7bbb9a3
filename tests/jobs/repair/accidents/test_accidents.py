"""Each accident happens under continuous writes, is repaired with commands, and is judged by a twin."""

import re
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime

import psycopg
import pytest

from jobs.metadata.connections import close_shared_connection
from tests import servers
from tests.bystanders import Bystanders
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import Protected
from tests.jobs.repair.accidents import judge
from tests.jobs.repair.accidents.shop import Writer
from tests.jobs.repair.accidents.symptoms import SYMPTOMS
from tests.jobs.repair.accidents.table import ACCIDENTS, Accident
from tests.jobs.repair.accidents.traffic import FAST, SLOW, BusyWriter
from tests.jobs.repair.accidents.user import CloneUser, HistoryUser, Period, User
from tests.jobs.repair.ordering import source as source
from tests.setups.judges import Place

# Good writes: before the period, between each of its ends and the mistake, and after it.
BEFORE, MARGIN, AFTER = 100, 20, 400
TARGET_SHARE = 0.85
SIGN_UP = [(servers.APP, "INSERT INTO customers (login) VALUES ('bystander')")]
# The most rows that may stay wrong after a repair from a symptom. All other accidents must end with none.
MISSES = {
    "long-bug-deletes-rows": 191,
    "ban-with-shared-totals": 3,
    "truncate-then-sign-ups": 94,
    "test-suite-on-production": 93,
    "lossy-type-change": 1000,
    "cleanup-with-an-unlogged-table": 329,
    "wrong-prices-copied-to-orders": 145,
}
# This bug runs the application's own DELETE, so a user who does not know its period reverts intended ones.
LOOKS_INTENDED = "long-bug-deletes-rows"
HEADERS = (
    "Accident", "Damaged", "Reported conflicts", "Wrong: conflict", "Wrong: touched", "Wrong: other",
    "Other risks", "Ended as a plain success with wrong rows",
)  # fmt: skip
every_accident = pytest.mark.parametrize("accident", ACCIDENTS, ids=lambda accident: accident.name)


@dataclass(frozen=True)
class Result:
    name: str
    damaged: int
    reported: int
    verdict: judge.Verdict
    extra: set[judge.Key]  # rows that the twin lacks
    needed_no_replay: bool
    risks: set[str]  # apart from skipped conflicts
    saw_plain_success: bool

    @property
    def wrong(self) -> set[judge.Key]:
        return self.verdict.contested | self.verdict.touched | self.verdict.other

    @property
    def is_silently_wrong(self) -> bool:
        return self.saw_plain_success and bool(self.wrong)

    def __str__(self) -> str:
        wrong = (self.verdict.contested, self.verdict.touched, self.verdict.other)
        counts = [f"{count:,}" for count in (self.damaged, self.reported, *map(len, wrong))]
        told = [", ".join(sorted(self.risks)), "yes" if self.is_silently_wrong else ""]
        return f"| {' | '.join([self.name, *counts, *told])} |"


@pytest.fixture(scope="module")
def tables():
    """Collect the results by title, and print them at the end."""
    results = defaultdict(list)
    yield results
    for title, rows in results.items():
        exact = sum(not row.wrong for row in rows)
        print(f"\n\n{title}: {exact} of {len(rows)} end with no wrong row.\n")
        print(f"{sum(row.needed_no_replay for row in rows)} were reverted from the WAL alone.\n")
        print(f"| {' | '.join(HEADERS)} |")
        print("|---|--:|--:|--:|--:|--:|---|---|", *rows, sep="\n")


@pytest.fixture
def twin_url(transactional_db, worker_id):
    """The twin is on another server, so that its writes are not in the source's WAL."""
    server = servers.get(17)
    name = f"accident twin {worker_id}"  # This file's functions run in parallel, and share the server.
    yield server.create_database(name)
    close_shared_connection()
    server.drop_database(name)


def happen(accident: Accident, writer: Writer, mark: Callable[[str], None]) -> tuple[Period, int]:
    """Play the accident, and call `mark` at both ends of a period around it. Also count the damaged rows."""
    writer.write(BEFORE)
    mark("earlier")
    start = datetime.now(UTC)
    writer.write(MARGIN)
    for number, step in enumerate(accident.steps):
        if number:
            writer.write(accident.pace)
        writer.live.execute(step.encode())
    live, twin = judge.read_state(writer.live), judge.read_state(writer.twin)
    writer.write(MARGIN)
    end = datetime.now(UTC)
    mark("later")
    for statement in accident.then:
        writer.attempt(statement)
    writer.write(AFTER)
    return (start, end), judge.count_rows(judge.differences(live, twin), live, twin)


def overlap(period: Period, selected: Period) -> Period:
    """Return the time in which a good write excuses a row. Blaming more transactions must not extend it."""
    return max(period[0], selected[0]), min(period[1], selected[1])


def assess(
    name: str, user: User, writer: Writer, before: judge.State, period: Period, damaged: int
) -> Result:
    after, twin = judge.read_state(writer.live), judge.read_state(writer.twin)
    verdict = judge.judge(before, after, twin, judge.read_log(writer.twin, period), user.conflicts)
    return Result(
        name,
        damaged,
        sum(user.conflicts.values()),
        verdict,
        after.keys() - twin.keys(),
        user.needed_no_replay,
        user.risks - {"skipped-conflicts"},
        user.saw_plain_success,
    )


def check_bystanders(bystanders: Bystanders, user: User, writer: Writer) -> None:
    """Require that neither the repair nor its Undo keeps the application from anything."""
    own = [writer.live.info.backend_pid]
    assert {kind for kind, _ in bystanders.actions} == {"insert", "key", "alter", "dump"}
    assert bystanders.faults(own) == []
    if user.repairs:
        user.undo()
        assert bystanders.faults(own) == []


def check(accident: Accident, result: Result, user: User) -> None:
    """Require the twin's rows, or for a known limit a warning that names it and each wrong table."""
    wrong = Counter(table for table, _ in result.verdict.other)
    assert result.damaged
    if not accident.limit:
        assert not wrong, (str(result), sorted(result.verdict.other)[:5], user.conflicts, user.warnings)
        return
    assert wrong, "The accident is repaired now, so remove its limit."
    said = " ".join(warning for warning in user.warnings if accident.limit in warning)
    for table in wrong:
        assert re.search(rf"\b{table}\b", said), (str(result), user.warnings)


def check_from_symptom(accident: Accident, result: Result, user: User) -> None:
    if accident.name == LOOKS_INTENDED:
        assert result.verdict.other <= result.extra
        assert {table for table, _ in result.wrong} == {"orders", "order_items"}
    else:
        check(accident, result, user)
        assert not result.is_silently_wrong, str(result)
    assert accident.name in MISSES or not result.risks, str(result)


@every_accident
def test_with_point_in_time_recovery(accident, source, twin_url, superuser, tmp_path, call, tables):
    shop, symptom = Protected(source, superuser, tmp_path), SYMPTOMS[accident.name]
    with closing(Writer(source.url("shop"), twin_url, accident.schema, accident.writes)) as writer:
        shop.back_up()
        period, damaged = happen(accident, writer, lambda _name: shop.store())
        shop.store()
        assert symptom.is_real(writer.live, writer.twin)
        user, before = HistoryUser(call), judge.read_state(writer.live)
        bystanders = Bystanders(Place(source, "shop"), SIGN_UP)
        selected = overlap(period, user.repair(symptom))
        result = assess(accident.name, user, writer, before, selected, damaged)
        check_bystanders(bystanders, user, writer)
    tables["With point-in-time recovery"].append(result)
    check_from_symptom(accident, result, user)
    assert len(result.wrong) <= MISSES.get(accident.name, 0), str(result)


@every_accident
def test_with_writes_during_the_repair(accident, source, twin_url, superuser, tmp_path, call, tables):
    shop = Protected(source, superuser, tmp_path)

    def call_under_load(*words: str, stdin: str = ""):
        writer.pause = SLOW
        shop.store()  # as streaming would
        if "--apply" in words:
            writer.pause = FAST
        return call(*words, stdin=stdin)

    with closing(BusyWriter(source.url("shop"), twin_url, accident.schema, accident.writes)) as writer:
        shop.back_up()
        period, damaged = happen(accident, writer, lambda _name: shop.store())
        writer.keep_unrepaired_copy(source)
        user = HistoryUser(call_under_load)
        with writer.writing():
            selected = overlap(period, user.repair(SYMPTOMS[accident.name]))
        result = assess(accident.name, user, writer, judge.read_state(writer.unrepaired), selected, damaged)
        for repair in user.repairs:
            written, _ = judge.read_log(writer.twin, (repair.started_at, repair.completed_at))
            assert written, "No write overlapped the repair."
    tables["With writes during the repair"].append(result)
    check_from_symptom(accident, result, user)
    # The number of writes depends on the machine, and so does the size of a miss.
    assert accident.name in MISSES or not result.wrong, str(result)


@every_accident
def test_with_dumps_of_clones(accident, source, twin_url, superuser, call, tables):
    for name in ("shop", "earlier", "later"):
        source.drop_database(name)
    url = source.create_database("shop")
    assert call("add_database", "shop", "--url", "-", stdin=url).code == 0

    def clone(name: str) -> None:
        writer.live.close()
        source.execute(f"CREATE DATABASE {name} TEMPLATE shop OWNER {servers.APP}")
        writer.reconnect()
        # A provider recovers a clone from WAL, which leaves its unlogged tables empty.
        with psycopg.connect(source.url(name)) as conn:
            for (table,) in conn.execute(f"{judge.TABLES} AND relpersistence = 'u'").fetchall():
                conn.execute(f"TRUNCATE {table}")

    with closing(Writer(url, twin_url, accident.schema, accident.writes)) as writer:
        period, damaged = happen(accident, writer, clone)
        user, before = CloneUser(call), judge.read_state(writer.live)
        bystanders = Bystanders(Place(source, "shop"), SIGN_UP)
        user.repair(accident, source.url("earlier"), source.url("later"))
        if accident.until == "now":
            period = period[0], datetime.now(UTC)
        result = assess(accident.name, user, writer, before, period, damaged)
        check_bystanders(bystanders, user, writer)
    tables["With dumps of clones"].append(result)
    check(accident, result, user)


def test_judge_counts_what_no_good_write_and_no_reported_conflict_explains(source, twin_url):
    source.drop_database("shop")
    with closing(Writer(source.create_database("shop"), twin_url, "", ())) as writer:
        start = datetime.now(UTC)
        writer.attempt("UPDATE products SET stock = 1 WHERE id = 1")
        writer.live.execute("UPDATE products SET price = 0 WHERE id <= 3")
        period = start, datetime.now(UTC)
        writer.attempt("UPDATE products SET price = price + 1 WHERE id = 2")
        writer.attempt("UPDATE products SET name = 'Later' WHERE id = 4")
        before, twin = judge.read_state(writer.live), judge.read_state(writer.twin)
        # This bad repair loses a later write, duplicates a row, and gives an order to a stranger.
        writer.live.execute("""UPDATE products SET name = 'Product 4' WHERE id = 4;
            INSERT INTO page_views VALUES ('/page/1', 1); UPDATE orders SET customer_id = 1 WHERE id = 1""")
        after, log = judge.read_state(writer.live), judge.read_log(writer.twin, period)

    other = {("products", 3), ("products", 4), ("page_views", ("/page/1", 1)), ("orders", 1)}
    verdict = judge.judge(before, after, twin, log, {"products": 100, "orders": 100, "page_views": 100})
    assert verdict == judge.Verdict({("products", 1)}, {("products", 2)}, other)
    assert judge.judge(before, after, twin, log, {}).other == other | {("products", 2)}


def test_enough_accidents_must_equal_the_twin():
    whole = [accident for accident in ACCIDENTS if not accident.limit]
    assert len(ACCIDENTS) >= 20
    assert len(whole) >= TARGET_SHARE * len(ACCIDENTS)
