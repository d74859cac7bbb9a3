"""Notifications arrive once and in order despite HTTP errors, concurrent workers and dead workers."""

from __future__ import annotations

from datetime import timedelta

import pytest
from django.db.models.functions import Now

from dashboard.health import notifying
from jobs.metadata.sql import fetch_rows
from jobs.models import Database, Notification, NotificationTarget
from jobs.notifications import outbox
from tests.jobs.notifications.conftest import MakeTarget, deliver, ended, runs, titles
from tests.schedules.conftest import MakeSchedule
from tests.schedules.monitor import Monitor
from tests.schedules.pings.threads import in_a_thread

pytestmark = pytest.mark.django_db(transaction=True)


def due_now() -> None:
    Notification.objects.filter(next_attempt_at__isnull=False).update(next_attempt_at=Now())


def test_webhook_is_retried_with_the_same_id_after_http_500_until_it_is_delivered(
    database: Database, make_target: MakeTarget, sink: Monitor
) -> None:
    make_target()
    sink.answers["/ops"] = [500, 500]
    ended(database)
    deliver()
    message = Notification.objects.get()
    assert message.error == "127.0.0.1 answered 500 Internal Server Error."
    assert message.next_attempt_at is not None
    assert outbox.send_due() == 0, "not before its pause"

    for _ in range(5):
        due_now()
        deliver()
    sent = Notification.objects.get()
    assert (sent.attempts, sent.error, sent.next_attempt_at) == (3, None, None)
    assert sent.sent_at is not None
    assert len(sink.calls) == 3
    assert len({called.headers["webhook-id"] for called in sink.calls}) == 1
    assert NotificationTarget.objects.get().proven_at is not None


def test_failing_notification_is_not_retried_after_a_day(
    database: Database, make_target: MakeTarget, sink: Monitor
) -> None:
    make_target()
    sink.answers["/ops"] = [500]
    ended(database)
    notifying.collect_job_events()
    Notification.objects.update(created_at=Now() - timedelta(hours=24))
    deliver()

    message = Notification.objects.get()
    assert (message.next_attempt_at, message.sent_at) == (None, None)
    assert "500" in str(message.error)


def test_recovery_notification_is_sent_only_after_the_failure_notification(
    make_schedule: MakeSchedule, make_target: MakeTarget, sink: Monitor
) -> None:
    make_target(kinds=["failed", "recovered"])
    sink.answers["/ops"] = [500]
    runs(make_schedule(), "failed", "completed", ago=60)
    deliver()
    assert len(sink.calls) == 1

    due_now()
    deliver()
    assert titles(sink)[1:] == ["The backup of shop failed", "The backup of shop succeeded again"]


def test_three_workers_deliver_each_message_once(
    database: Database, make_target: MakeTarget, sink: Monitor
) -> None:
    make_target()
    for _ in range(20):
        ended(database)

    def work() -> None:
        while notifying.collect_job_events() or Notification.objects.filter(sent_at=None).exists():
            outbox.send_due()

    notifying.collect_job_events()
    threads = [in_a_thread(work) for _ in range(3)]
    for thread in threads:
        thread.join(60)

    assert len(sink.calls) == 20
    assert len({called.headers["webhook-id"] for called in sink.calls}) == 20


def test_notification_leased_by_a_dead_worker_is_sent_after_the_lease_expires(
    database: Database, make_target: MakeTarget, sink: Monitor
) -> None:
    make_target()
    ended(database)
    notifying.collect_job_events()
    assert len(fetch_rows(outbox.LEASE, {"batch": 9, "lease": 60})) == 1
    assert outbox.send_due() == 0

    due_now()
    assert outbox.send_due() == 1


def test_queued_notification_is_dropped_when_its_channel_is_disabled(
    database: Database, make_target: MakeTarget, sink: Monitor
) -> None:
    make_target()
    ended(database)
    notifying.collect_job_events()
    NotificationTarget.objects.update(enabled=False)

    assert outbox.send_due() == 0
    assert not sink.calls
    assert Notification.objects.get().next_attempt_at is None


def test_notifications_older_than_30_days_are_purged(database: Database, make_target: MakeTarget) -> None:
    make_target()
    ended(database)
    ended(database)
    notifying.collect_job_events()
    Notification.objects.filter(pk=Notification.objects.all()[0].pk).update(
        created_at=Now() - timedelta(days=31)
    )

    assert outbox.purge_old() == 1
