"""Real workers and a real dashboard, which die: everything is told, and once."""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.models import BackupJob, Database, Notification, QueuedJob
from jobs.services import enqueue_backup
from tests.conftest import Enqueue, StartWorker
from tests.notifications.conftest import MakeTarget, titles
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.monitor import Monitor
from tests.waiting import until
from tests.website import Website

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SHORT = {"HEARTBEAT_SECONDS": "0.3", "STALE_SECONDS": "3"}
Runs = Callable[[], list[tuple[uuid.UUID, str]]]


def told(count: int) -> bool:
    """Are there so many messages, all delivered? Pauses between two tries, shorter than a lease, are cut."""
    owed = Notification.objects.filter(next_attempt_at__isnull=False)
    pause = Now() + timedelta(seconds=100)
    owed.filter(error__isnull=False, next_attempt_at__lt=pause).update(next_attempt_at=Now())
    return Notification.objects.count() == count and not owed.exists()


def test_each_job_is_told_once_whoever_dies(
    database: Database, make_schedule: MakeSchedule, make_target: MakeTarget, sink: Monitor, enqueue: Enqueue,
    start_worker: StartWorker, runs: Runs, tmp_path: Path,
) -> None:  # fmt: skip
    make_target()
    sink.answers["/ops"] = [500, 500]
    by_hand = enqueue_backup(database, {}, by=database.user)
    failing = enqueue(payload={"fail": "out of luck"}).id
    make_schedule(next_run_at=ago(seconds=5))
    worker = start_worker(noop=True, TICK_SECONDS=0.5)
    until(lambda: told(3), "the first ones are told")

    through_web, killed = Website(tmp_path / "web.log"), enqueue(payload={"seconds": 2}).id
    until(lambda: len(runs()) == 4, "the next one runs")
    worker.kill_all()
    path = f"/admin/jobs/database/{database.pk}/back-up-at-once/"
    assert through_web.request(database.user, "POST", path).status == 302
    through_web.stop()
    for _ in range(2):
        start_worker(noop=True)
    ended = QueuedJob.objects.filter(completed_at__isnull=False)
    until(lambda: ended.count() == 5, "all jobs have ended")
    until(lambda: told(5), "all is told")

    events = Counter(Notification.objects.values_list("event", flat=True))
    assert events == Counter(BackupJob.objects.values_list("id", flat=True))
    assert {by_hand, failing, killed} < set(events)
    tries = Counter(called.headers["webhook-id"] for called in sink.calls)
    assert len(tries) == 5
    assert sum(tries.values()) == 7, "two of them were refused"


def test_nobody_works_and_then_somebody(
    make_target: MakeTarget, superuser: User, sink: Monitor, start_worker: StartWorker, tmp_path: Path
) -> None:
    """Two dashboards, and no worker that could tell it."""
    make_target(user=superuser, since=Now() - timedelta(hours=1))
    sites = [Website(tmp_path / f"{number}.log", **SHORT) for number in range(2)]
    begin, end = "No worker is running", "A worker is running again"
    until(lambda: begin in titles(sink), "it is told")
    start_worker(noop=True)
    until(lambda: end in titles(sink), "its end is told")
    for site in sites:
        site.stop()

    assert Counter(titles(sink))[begin] == Counter(titles(sink))[end] == 1
