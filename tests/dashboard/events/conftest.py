"""An in-process event hub, and helpers that send the notifications a worker would send."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator

import psycopg
import pytest

from dashboard.events import hub as events_hub
from dashboard.events.hub import Hub
from dashboard.events.mailbox import JobEvent, Mailbox
from jobs.queue.notify import EVENTS
from tests.waiting import until
from tests.workers import database_url


def notify(channel: str, payload: str) -> None:
    """Send a NOTIFY on a separate connection, so that it commits regardless of the test's transaction."""
    with psycopg.connect(database_url(), autocommit=True) as session:
        session.execute("SELECT pg_notify(%s, %s)", [channel, payload])


def send_job_event(user_id: int, event: str = "progress", job: str = "", queue: str = "backup") -> JobEvent:
    """Send a job event for this user, as a worker does."""
    note = JobEvent(queue, event, job or str(uuid.uuid4()))
    notify(EVENTS, json.dumps(note._asdict() | {"user": user_id}))
    return note


def next_events(box: Mailbox) -> list[JobEvent | None]:
    """Wait for the next events in the mailbox and return them. None stands for a refresh."""
    letters = box.take(10)
    assert letters, "nothing came"
    return [letter.event for letter in letters]


def wait_until_processed(hub: Hub, user_id: int = -1) -> None:
    """Wait until the hub has processed every notification sent so far."""
    before = hub.token(user_id)
    send_job_event(user_id)
    until(lambda: hub.token(user_id) != before, "the hub hears")


def is_listening(hub: Hub, user_id: int = -2) -> bool:
    send_job_event(user_id)
    return not hub.token(user_id).endswith("-0")


@pytest.fixture
def hub(db: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hub]:
    """Start a hub as gunicorn does, and yield it once it is listening."""
    monkeypatch.setattr(events_hub, "_serving", True)
    monkeypatch.setattr(events_hub, "_hub", None)
    running = events_hub.get_hub()
    assert running is not None
    try:
        until(lambda: is_listening(running), "it listens")
        yield running
    finally:
        running.stop()
