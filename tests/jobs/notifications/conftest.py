"""Fixtures for notification targets that point to a local HTTP server, and for finished jobs."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.health import notifying
from jobs.access.secrets import encrypt
from jobs.models import Database, Notification, NotificationTarget, QueuedJob
from jobs.models.notification import EventKind
from jobs.notifications import outbox
from jobs.notifications.message import new_secret
from schedules.models import Schedule
from tests.pgbr.postgres.client.connection.certificates import Authority
from tests.schedules.conftest import database, make_schedule
from tests.schedules.monitor import Monitor
from tests.schedules.outbox import run_of

__all__ = ["database", "make_schedule", "run_of"]

ALL = [kind.value for kind in EventKind]


@pytest.fixture
def sink() -> Iterator[Monitor]:
    with Monitor() as started:
        yield started


@pytest.fixture
def tls(tmp_path: Path) -> ssl.SSLContext:
    """Return a server context for 127.0.0.1 and hooks.test. Its untrusted CA is in `tmp_path`/ca.pem."""
    authority = Authority("hooks.test")
    (tmp_path / "ca.pem").write_text(authority.pem)
    (tmp_path / "server.pem").write_text("".join(authority.issue("server")))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    return context


@pytest.fixture
def twelve_seconds(monkeypatch: pytest.MonkeyPatch) -> float:
    """Make socket timeouts expire ten times sooner, and return the real length of 12 seconds."""
    original = socket.socket.settimeout
    monkeypatch.setattr(socket.socket, "settimeout", lambda sock, limit: original(sock, limit and limit / 10))
    return 1.2


MakeTarget = Callable[..., NotificationTarget]


@pytest.fixture
def make_target(user: User, sink: Monitor) -> MakeTarget:
    """Return a function that creates a signed webhook target for `/<name>` on the sink.

    The target has been subscribed to every kind of event for an hour.
    """

    def make(name: str = "ops", **columns: Any) -> NotificationTarget:
        row: dict[str, Any] = {
            "user": user, "name": name, "channel": "webhook", "sealed_address": encrypt(f"{sink.url}/{name}"),
            "sealed_secret": encrypt(new_secret()), "kinds": ALL, "since": Now() - timedelta(hours=1),
        }  # fmt: skip
        return NotificationTarget.objects.create(**(row | columns))

    return make


def ended(database: Database, status: str = "failed", queue: str = "backup", **columns: Any) -> QueuedJob:
    """Create the queue row of a manually started job that ended a minute ago."""
    payload = {"database_id": str(database.pk), "database_name": database.name}
    row = {"completed_at": Now() - timedelta(minutes=1), "last_error": "disk full"} | columns
    return QueuedJob.objects.create(
        user=database.user, queue=queue, status=status, payload=payload, **row
    )  # fmt: skip


def later(**age: float) -> None:
    """Simulate the passing of time by moving all notifications back by `age`."""
    for message in Notification.objects.all():
        message.at -= timedelta(**age)
        message.save(update_fields=["at"])


def collect_notifications() -> list[tuple[str, str]]:
    """Collect new notifications and return them as sorted (target, title) pairs.

    They are marked as sent without being delivered.
    """
    notifying.collect_job_events()
    notifying.collect_problems()
    new = Notification.objects.filter(sent_at=None).select_related("target")
    found = sorted((message.target.name, str(message.facts["title"])) for message in new)
    new.update(sent_at=Now(), next_attempt_at=None)
    return found


def deliver() -> None:
    """Collect and send notifications as the upkeep process does, until none are due."""
    notifying.collect_job_events()
    notifying.collect_problems()
    while outbox.send_due():
        pass


def titles(sink: Monitor) -> list[str]:
    return [str(json.loads(called.body)["data"]["title"]) for called in sink.calls]


def runs(schedule: Schedule, *statuses: str, ago: float) -> None:
    """Create consecutive runs of the schedule, the last of which ended `ago` seconds ago."""
    for number, status in enumerate(reversed(statuses)):
        at = timedelta(seconds=ago + number)
        run_of(schedule, status, created_at=at, started_at=at, completed_at=at)
