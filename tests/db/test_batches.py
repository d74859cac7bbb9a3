"""Tables that grow with the history are deleted from in short batches. See `jobs.db.sql`."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from axes.models import AccessLog
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.db import connection
from django.utils import timezone

from dashboard.accounts import sessions
from jobs.catalog import usage
from jobs.catalog.storages import default_storage
from jobs.db import sql
from jobs.history import bulk_delete, wipe
from jobs.history.bulk_delete import Selection
from jobs.models import ActivityEvent, QueuedJob, RestoreJob, TimelineLine, UsageSample

pytestmark = pytest.mark.django_db

MANY, AT_ONCE = 25, 10
LONG_AGO = timezone.now() - timedelta(days=1000)


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sql, "DELETE_BATCH_SIZE", AT_ONCE)
    monkeypatch.setattr(usage, "DELETE_BATCH_SIZE", AT_ONCE)


def deletions(work: Callable[[], object]) -> list[int]:
    """How many rows each DELETE took that took any."""
    found: list[int] = []

    def see(execute: Any, sql: str, params: Any, many: bool, context: dict[str, Any]) -> Any:
        result = execute(sql, params, many, context)
        if sql.lstrip().startswith("DELETE"):
            found.append(context["cursor"].rowcount)
        return result

    with connection.execute_wrapper(see):
        work()
    return [count for count in found if count]


def acts(owner: User) -> None:
    ActivityEvent.objects.bulk_create(
        ActivityEvent(owner=owner, username="ada", action="pin", object_type="backup", object_id=str(number))
        for number in range(MANY)
    )


def test_lines_of_activity(superuser: User) -> None:
    acts(superuser)
    chosen = Selection(changes=ActivityEvent.objects.all())
    assert deletions(lambda: bulk_delete.delete_selection(chosen, by=superuser)) == [10, 10, 5]
    assert ActivityEvent.objects.get().object_name == f"{MANY}"


def test_restores_with_their_steps(superuser: User) -> None:
    for _ in range(MANY):
        row = RestoreJob.objects.create(
            id=uuid.uuid4(), user=superuser, database_name="shop", status="failed", completed_at=LONG_AGO
        )
        TimelineLine.objects.create(job_id=row.id, event="failed")
    other = TimelineLine.objects.create(job_id=uuid.uuid4(), event="failed")
    chosen = Selection(restores=RestoreJob.objects.all())
    assert deletions(lambda: bulk_delete.delete_selection(chosen, by=superuser)) == [10, 10, 5, 10, 10, 5]
    assert TimelineLine.objects.get() == other


def test_everything_of_an_account(user: User) -> None:
    acts(user)
    storage = default_storage()
    for number in range(MANY):
        job, day = uuid.uuid4(), LONG_AGO.date() + timedelta(days=number)
        times = {"created_at": LONG_AGO, "completed_at": LONG_AGO}
        QueuedJob.objects.create(id=job, queue="restore", user=user, payload={}, status="failed", **times)
        RestoreJob.objects.create(id=job, user=user, database_name="shop", status="failed", **times)
        TimelineLine.objects.create(job_id=job, event="failed")
        UsageSample.objects.create(user=user, day=day, storage=storage, bytes=1, copies=1)
    taken = deletions(lambda: wipe.wipe_user(user))
    assert max(taken) == AT_ONCE
    assert sum(taken) >= 5 * MANY
    assert not RestoreJob.objects.exists()


def test_samples_of_what_was_stored_go_some_each_time(user: User) -> None:
    storage = default_storage()
    for number in range(MANY):
        day = LONG_AGO.date() + timedelta(days=number)
        UsageSample.objects.create(user=user, day=day, storage=storage, bytes=1, copies=1)
    assert [deletions(usage.sample_usage) for _ in range(4)] == [[10], [10], [5], []]


def test_sessions_that_are_over_and_logins_long_ago() -> None:
    for number in range(MANY):
        Session.objects.create(session_key=f"over-{number}", session_data="", expire_date=LONG_AGO)
        AccessLog.objects.create(attempt_time=LONG_AGO, username="ada")
    AccessLog.objects.update(attempt_time=LONG_AGO)
    assert deletions(sessions.purge_expired) == [10, 10, 5, 10, 10, 5]
