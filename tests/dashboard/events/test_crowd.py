"""Five hundred browsers on one web process."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db import connection

from bench.processes import memory, own_processes
from tests.dashboard.events.conftest import send_job_event
from tests.listeners import Listeners
from tests.waiting import until
from tests.website import Website, credentials
from tests.workers import database_url

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

CROWD = 500
NAME = "the-web-of-the-crowd"


@pytest.fixture
def website(transactional_db: None, tmp_path: Path) -> Iterator[Website]:
    url = f"{database_url()}?application_name={NAME}"
    running = Website(tmp_path / "web.log", SSE_MAX_CLIENTS=CROWD, DATABASE_URL=url)
    yield running
    running.stop()


def threads(pid: int) -> int:
    return int(re.findall(r"^Threads:\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)[0])


def sessions() -> int:
    """The web process's connections to the database."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM pg_stat_activity WHERE application_name = %s", [NAME])
        return int(cursor.fetchone()[0])


def test_500_event_streams_share_one_connection_lose_nothing_and_release_memory(
    website: Website, user: User, other_user: User
) -> None:
    worker = own_processes(website.process.pid)[1]
    website.request(user, "GET", "/admin/").read()
    with Listeners() as some:  # The first stream imports modules, which belong in the baseline.
        some.add(website.port, credentials(user))
        some.until(lambda: some.all[0].streaming, "it listens")
    few, idle = threads(worker), memory([worker]).total
    highest = _memory_with_all_streams(website, worker, user, other_user)
    until(lambda: threads(worker) <= few + 16, "their threads end")
    until(lambda: threads(worker) <= 4, "those for requests end, too")
    enough = idle + 0.7 * (highest - idle)
    until(lambda: memory([worker]).total < enough, "memory goes back")
    assert _memory_with_all_streams(website, worker, user, other_user) < highest + 5, (
        "the next crowd needs no more"
    )
    assert "rror" not in website.log.read_text()


def _memory_with_all_streams(website: Website, worker: int, user: User, other_user: User) -> float:
    """Open the maximum number of streams, check them, and return the worker's memory in MB."""
    headers = {who.pk: credentials(who) for who in (user, other_user)}
    with Listeners() as crowd:
        for _ in range(CROWD // 2):
            for given in headers.values():
                crowd.add(website.port, given)
        crowd.until_all_listen(seconds=120)
        until(lambda: sessions() == 1, "one database connection serves all of them")
        assert CROWD <= threads(worker) <= CROWD + 20

        told = [
            send_job_event(who, event)
            for event in ("progress", "completed")
            for who in headers
            for _ in range(5)
        ]
        crowd.until(lambda: all(len(one.events) == 11 for one in crowd.all), "nothing is lost")
        for at, one in enumerate(crowd.all):
            notes = [note for number, note in enumerate(told) if number // 5 % 2 == at % 2]
            own = [{"queue": note.queue, "event": note.event, "id": note.id} for note in notes]
            assert [event.data for event in one.events] == [{}, *own]

        assert website.request(user, "GET", "/admin/").status == 200
        refused = website.request(user, "GET", "/api/events")
        assert (refused.status, refused.headers["Retry-After"]) == (503, "60")
        return memory([worker]).total
