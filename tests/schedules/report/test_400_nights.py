"""The report and the Overview after 400 nights with the recommended schedule, against a separate ledger.

The scheduler, the queue, retention and deletion are real, and read a simulated clock. Only the dumps and the
drills' restores are replaced by their results.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.utils import timezone

from dashboard.pages.overview.daily_history import daily_histories
from jobs.drill.failures import save_drill_result
from jobs.models import BackupJob, Database, Storage
from jobs.models.history import DrillOutcome
from jobs.queue import finish
from jobs.queue.claim import claim
from jobs.queue.job import Job
from jobs.queue.purge import purge_finished
from schedules.drills import enqueue_due_drills
from schedules.models import Schedule
from schedules.nightly import ensure_schedule
from schedules.prune.task import prune_due
from schedules.tick import tick
from tests.schedules.report.conftest import day, rows
from tests.schedules.retention.conftest import content_of, folder, store

pytestmark = [pytest.mark.django_db, pytest.mark.slow]

NIGHTS = 400
DOWNTIME = {50, 51, 52, 200, 385}
FAILURES = {*range(7, NIGHTS, 23), 120, 121, 123, 124}
CANCELLED = {90, 300}
ENCRYPTED_FROM = 250
PRUNE_EVERY = 10  # Nights. Pruning after every night gives the same result, but takes much longer.
RESULTS = {
    DrillOutcome.PASSED: "passed",
    DrillOutcome.WITH_GAPS: "passed_with_gaps",
    DrillOutcome.FAILED: "failed",
}
STARTS, DURATION = timedelta(hours=3, minutes=30), timedelta(minutes=10)
CLOCK_DEFAULTS = r"""
SELECT table_name, column_name FROM information_schema.columns
WHERE table_schema = 'public' AND column_default ~ '(now|statement_timestamp|clock_timestamp)\(\)$'
"""
SetClock = Callable[[datetime], None]


@pytest.fixture
def set_clock(database: Database, monkeypatch: pytest.MonkeyPatch) -> SetClock:
    """Replace the clocks of Django and PostgreSQL, until the test's transaction is rolled back."""
    connection.check_constraints()
    with connection.cursor() as cursor:
        cursor.execute("CREATE SCHEMA clock; SET LOCAL search_path = clock, pg_catalog, public")
        for name in ("now", "statement_timestamp", "clock_timestamp"):
            cursor.execute(
                f"CREATE FUNCTION clock.{name}() RETURNS timestamptz LANGUAGE sql STABLE "
                "AS $$ SELECT current_setting('clock.now')::timestamptz $$"
            )
        cursor.execute(CLOCK_DEFAULTS)
        for table, column in cursor.fetchall():
            cursor.execute(f'ALTER TABLE "{table}" ALTER "{column}" SET DEFAULT clock.now()')

    def set_to(moment: datetime) -> None:
        monkeypatch.setattr(timezone, "now", lambda: moment)
        with connection.cursor() as cursor:
            cursor.execute("SELECT set_config('clock.now', %s, true)", [moment.isoformat()])

    return set_to


@dataclass
class Ledger:
    """What happened in each night, and the result and restore time of each drill."""

    nights: dict[int, str] = field(default_factory=dict)
    drills: list[tuple[int, str, float | None]] = field(default_factory=list)


def end_backup(job: Job, night: int, storage: Storage) -> str:
    if night in FAILURES:
        finish.fail(job, "The connection was refused.")
        return "failed"
    if night in CANCELLED:
        finish.mark_cancelled(job, "Cancelled by ada.")
        return "cancelled"
    key = f"shop/{job.id}.dump{'.age' if night >= ENCRYPTED_FROM else ''}"
    finish.complete(job, storage_key=key, size=len(content_of(BackupJob(id=job.id))), sha256="0" * 64)
    store(BackupJob.objects.get(id=job.id), storage)
    return "completed"


def end_drill(job: Job, night: int) -> tuple[int, str, float | None]:
    backup = BackupJob.objects.get(id=job.payload["backup_id"])
    proof = (
        DrillOutcome.FAILED
        if night % 9 == 1
        else DrillOutcome.WITH_GAPS
        if night % 5 == 1
        else DrillOutcome.PASSED
    )
    seconds = None if proof is DrillOutcome.FAILED else 10.0 + night
    save_drill_result(job, backup, proof, seconds)
    if proof is DrillOutcome.FAILED:
        finish.fail(job, "The restored database does not match the source.")
    else:
        finish.complete(job)
    return night, RESULTS[proof], seconds


def simulate(set_clock: SetClock, storage: Storage) -> Ledger:
    ledger = Ledger()
    for night in range(NIGHTS):
        if night in DOWNTIME:
            ledger.nights[night] = "skipped"
            continue
        set_clock(day(night) + STARTS)
        assert tick() == 1
        (job,) = claim("backup", 1, "worker")
        set_clock(day(night) + STARTS + DURATION)
        ledger.nights[night] = end_backup(job, night, storage)
        if enqueue_due_drills():
            ledger.drills.append(end_drill(claim("restore", 1, "worker")[0], night))
        if (NIGHTS - 1 - night) % PRUNE_EVERY == 0:
            prune_due()
            purge_finished()
    return ledger


def test_report_and_overview_match_an_independent_record_of_400_simulated_nights(
    user: User, database: Database, set_clock: SetClock, tmp_path: Path
) -> None:
    set_clock(day(0))
    storage = folder(user, tmp_path / "nas")
    Database.objects.update(storage=storage)
    ensure_schedule(database, "UTC", by=user)
    Schedule.objects.update(keep_failed=2, next_run_at=day(0) + STARTS)

    ledger = simulate(set_clock, storage)

    assert len(list(tmp_path.rglob("*.dump")) + list(tmp_path.rglob("*.dump.age"))) < 20
    strip = [str(each.kind) for each in daily_histories([database])[database.pk].days]
    shown = {"completed": "good", "failed": "failed", "skipped": "none"}
    assert strip == [shown[ledger.nights[night]] for night in range(NIGHTS - 30, NIGHTS)]

    good = [night for night, result in ledger.nights.items() if result == "completed"]
    for first, end in [(0, NIGHTS), (51, 100), (122, 260), (370, NIGHTS)]:
        row = rows(user, first, end)["shop"]
        expected = Counter(ledger.nights[night] for night in range(first, end))
        assert (
            +Counter({name: row[name] for name in ("completed", "failed", "cancelled", "skipped")})
            == expected
        )
        assert row["encrypted"] == sum(max(first, ENCRYPTED_FROM) <= night < end for night in good)
        assert row["offsite"] == 0
        longest = max(later - earlier for earlier, later in pairwise(good) if first <= later < end)
        assert row["longest_gap_seconds"] == timedelta(days=longest).total_seconds()
        drills = [(result, seconds) for night, result, seconds in ledger.drills if first <= night < end]
        assert [(each["result"], each["restore_seconds"]) for each in row["drills"]] == drills
    assert len(ledger.drills) > 50
    assert {result for _, result, _ in ledger.drills} == set(RESULTS.values())
