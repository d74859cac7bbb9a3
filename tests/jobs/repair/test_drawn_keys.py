"""Among random manual keys, setval calls and restarts, a repair gives no row to a wrong owner.

It also makes no following insert fail. Each case prints a line that counts its faults, refusals, needless
conflicts and replays. Only faults fail the test.

KEY_DRAWS=300 runs the seeds 0 to 299, as `make repairs` does. KEY_SEEDS="7 212" runs only those, and prints
their statements.
"""

import os
from random import Random

import pytest

from jobs.pitr.recovery import replay
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.commands import Repairs, each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.drawn.key_judge import Damage, failing_inserts, needless_conflicts, wrong_rows
from tests.jobs.repair.drawn.mistakes import dump
from tests.jobs.repair.drawn.sign_ups import ALTER, RESTARTS, SETVALS, Application
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.streamed import current_xid

pytestmark = pytest.mark.slow

DRAWS = int(os.environ.get("KEY_DRAWS", "4"))
SEEDS = [int(seed) for seed in os.environ.get("KEY_SEEDS", "").split()] or range(DRAWS)
SOURCES = ["transaction", "set", "time", "backup", "transaction", "set", "times", "backups"]
COMMITS, STATES, PERIODS = ("transaction", "set"), ("time", "backup"), ("times", "backups")
MISTAKES = ["update", "delete users", "delete posts", "update and delete posts"]
IDLE_SEGMENTS = 4  # of 16 MiB


class Story:
    """The writes of one case. `options` select its mistake for a repair."""

    def __init__(self, repairs: Repairs, application: Application, kind: str) -> None:
        self.shop, self.application, self.kind = repairs.shop, application, kind
        self.random = application.random
        self.restart = self.random.choice(["never", "never", "never", "before", "in", "after", "after"])
        has_two = kind == "set" or (kind != "transaction" and self._chance(0.3))
        self.mistakes = self.random.sample(MISTAKES, 2 if has_two else 1)
        self.only_plans = kind in STATES and "update" in self.mistakes
        self.only_posts = "update" not in self.mistakes and self._chance(0.25)
        self.damage = Damage()
        self.options: list[str] = []

    def play(self) -> None:
        application = self.application
        self._prepare()
        self._note_manual_keys()
        start = application.rows()
        if self.kind not in COMMITS:
            self._mark("--from" if self.kind.startswith("backup") else "--at")
        self._make_mistakes()
        if self.kind in PERIODS:
            self.damage.add(start, application.rows())
            self._mark("--until")
        older = set(application.manual)
        self._work()
        if self.restart == "after":
            application.restart()
            self._work()
        self.damage.ahead |= application.manual - older  # The application chose these keys afterwards.
        if self.kind in STATES:
            self.damage.add(start, application.rows(), updates=self.only_plans, deletes=not self.only_plans)
        self._select()

    def _chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def _prepare(self) -> None:
        application = self.application
        application.create_tables()
        is_backed_up_early = self._chance(0.5)
        if is_backed_up_early:
            self._back_up()
        application.sign_up(self.random.choice([8, 20, 45]))
        if self._chance(0.5):
            application.insert_manually()
        self._work()
        if self.restart == "before":
            application.restart()
            self._work()
        if not application.keys():
            application.sign_up()
        if not is_backed_up_early:
            self._back_up()
        if self._chance(0.25):
            application.log.append("-- much WAL without a nextval")
            for _ in range(IDLE_SEGMENTS):
                self.shop.admin("SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()")
        if self._chance(0.5):
            application.log.append("CHECKPOINT")
            self.shop.admin("CHECKPOINT")
        application.edit()  # Each recovery to a later time has a commit to replay.
        if self._chance(0.3):
            application.set_to_highest_key()

    def _back_up(self) -> None:
        self.application.log.append("-- base backup")
        self.shop.back_up()

    def _work(self, *, may_edit: bool = True) -> None:
        """Commit a few of the application's usual writes."""
        application = self.application
        writes = [application.sign_up, application.set_to_highest_key] * 2
        writes += [application.insert_manually, application.skip_key]
        writes += [application.post, application.close_account]
        if may_edit:
            writes += [application.edit] * 2
        for write in self.random.choices(writes, k=self.random.randrange(6)):
            write()

    def _mark(self, option: str) -> None:
        """Take a backup or note the time, as the value of this option."""
        self.application.log.append(f"-- {option}")
        value = dump(self.shop).id if self.kind.startswith("backup") else self.shop.store()
        self.options.append(f"{option}={value}")

    def _note_manual_keys(self) -> None:
        rows, next_key = self.application.rows(), self.application.next_key()
        for token in self.application.manual & rows.keys():
            if rows[token]["id"] >= next_key:
                self.damage.ahead.add(token)

    def _make_mistakes(self) -> None:
        application = self.application
        *earlier, last = self.mistakes
        restarts = self.restart == "in"
        application.plan = "free"  # A newcomer then looks like a user whom the mistake updated.
        for mistake in earlier:
            self._commit(mistake, "trial", restarts=False)
            self._work(may_edit=False)  # A period would revert an edit too.
            if restarts and self._chance(0.5):
                application.restart((*SETVALS, ALTER) if self.kind == "set" else RESTARTS)
                restarts = False
            application.sign_up(1)
        self._commit(last, "free", restarts=restarts)

    def _commit(self, mistake: str, plan: str, *, restarts: bool) -> None:
        application = self.application
        self._note_manual_keys()
        before, since = application.rows(), flushed_lsn(self.shop.source)
        key = self.random.choice(application.keys())
        condition = self.random.choice(["> 0", f">= {key}", f">= {key}", f"<= {key}", f"% 2 = {key % 2}"])
        application.log.append("BEGIN -- a mistake")
        with application.session.transaction():
            if "update" in mistake:
                application.execute(f"UPDATE users SET plan = '{plan}' WHERE id {condition}")
            if "delete posts" in mistake:
                application.execute(f"DELETE FROM posts WHERE user_id {condition}")
            if mistake == "delete users":
                application.delete_users(condition)
            if restarts:
                # pgbr refuses a set in which a transaction truncates a table or alters a sequence.
                application.restart(SETVALS if self.kind == "set" else RESTARTS)
            elif self._chance(0.15):
                application.set_to_highest_key()
            xid = current_xid(application.session)
        application.log.append("COMMIT")
        after = application.rows()
        self.damage.inserted += [row for token, row in after.items() if token not in before]
        if self.kind in COMMITS:
            self.damage.add(before, after)
            self.options += each(self.shop.id_of(xid, since))

    def _select(self) -> None:
        if self.only_plans:
            self.options += ["--table=users", "--column=plan"]
        elif self.only_posts:
            self.options += ["--table=posts"]
        elif self.kind not in COMMITS:
            self.options += ["--table=users", "--table=posts"]


@pytest.fixture
def session(repairs):
    with repairs.shop.connect(autocommit=True) as conn:
        yield conn


@pytest.fixture
def replays(monkeypatch):
    """Collect the recoveries that pass the end of their base backup. The others only open its catalogs."""
    stops, start_feed = [], replay.start_feed

    def watch(server, route, stop, *arguments):
        if stop.lsn >= route.plan.base.end_lsn:
            stops.append(stop)
        return start_feed(server, route, stop, *arguments)

    monkeypatch.setattr(replay, "start_feed", watch)
    return stops


def attempt(repairs: Repairs, *options: str) -> str:
    """Repair all rows without a conflict. Return the reason if pgbr refuses."""
    said = repairs.enqueue(*options, "--skip-conflicts")
    if said.code:
        return said.err
    job = run_queued()
    if job.status == "completed":
        return ""
    assert "Internal error" not in job.error
    return job.error


@pytest.mark.parametrize("seed", SEEDS)
def test_no_row_goes_to_a_wrong_owner_and_no_following_insert_fails(repairs, session, replays, seed):
    application = Application(session, Random(seed))  # noqa: S311
    story = Story(repairs, application, SOURCES[seed % len(SOURCES)])
    story.play()
    live, next_key = application.rows(), application.next_key()

    refusal = attempt(repairs, *story.options)

    application.log.append(
        f"-- {story.options} moved the next key from {next_key} to {application.next_key()}"
    )
    damage, repaired, needless = story.damage, application.rows(), []
    if not refusal:
        needless = needless_conflicts(damage, live, repaired, application.owners, only_posts=story.only_posts)
    faults = wrong_rows(damage, live, repaired) + failing_inserts(application, damage, live, next_key)
    changed = [token for token, row in repaired.items() if row != live.get(token)]
    print(
        f"\nKeys of seed {seed}: source={story.kind} restart={story.restart} faults={len(faults)} "
        f"refusals={int(bool(refusal))} repaired={len(changed)} needless={len(needless)} "
        f"replays={len(replays)} {refusal}"
    )
    if faults or "KEY_SEEDS" in os.environ:
        print(*application.log, f"-- needless conflicts: {needless}", sep="\n")
    assert faults == []


def test_judge_finds_the_rows_that_trusted_keys_give_to_a_newcomer(repairs, session):
    application, damage = Application(session, Random(0)), Damage()  # noqa: S311
    application.create_tables()
    application.sign_up(3)
    repairs.shop.back_up()
    before = application.rows()
    mistake = repairs.shop.commit("UPDATE users SET plan = 'free'; DELETE FROM posts")
    damage.add(before, application.rows())
    application.execute("DELETE FROM users WHERE id = 3; ALTER SEQUENCE users_id_seq RESTART 3")
    application.plan = "free"
    application.sign_up(1)
    live = application.rows()

    repairs.repair(*each(mistake), "--trust-keys")

    faults = wrong_rows(damage, live, application.rows())
    assert sorted(fault.partition(":")[0] for fault in faults) == ["wrong owner", "wrong values"]


def test_judge_finds_lost_rows_failing_inserts_and_needless_conflicts(session):
    application, damage = Application(session, Random(0)), Damage()  # noqa: S311
    application.create_tables()
    application.sign_up(20)
    before = application.rows()
    application.delete_users("= 20")
    live = application.rows()
    damage.add(before, live)

    application.delete_users("NOT IN (2, 15)")
    application.execute("ALTER SEQUENCE users_id_seq RESTART")

    after = application.rows()
    assert len(wrong_rows(damage, live, after)) == 2 * 17
    assert len(needless_conflicts(damage, live, after, application.owners, only_posts=False)) == 2
    assert len(failing_inserts(application, damage, live, next_key=21)) == 2
