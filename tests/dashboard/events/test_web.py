"""Streams of the real web server, each stream a raw socket."""

from __future__ import annotations

import json
import re
import signal
import socket
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection

from dashboard.events.hub import ACCOUNTS_CHANNEL
from jobs.queue.notify import EVENTS
from pgbr.database.base import MAY_BE_READ_ONLY, READ_ONLY
from tests.conftest import Enqueue, StartWorker
from tests.dashboard.events.conftest import send_job_event
from tests.listeners import Listeners
from tests.waiting import until
from tests.website import Website, credentials

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

StartWebsite = Callable[..., Website]


def listeners() -> list[int]:
    """Return the pids of listening sessions. Their last statement is LISTEN, or later the periodic probe."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT pid FROM pg_stat_activity"
            " WHERE datname = current_database() AND state = 'idle' AND query = ANY(%s)",
            [[f'LISTEN "{ACCOUNTS_CHANNEL}"', MAY_BE_READ_ONLY, READ_ONLY]],
        )
        return [pid for (pid,) in cursor.fetchall()]


@pytest.fixture
def start_website(transactional_db: None, tmp_path: Path) -> Iterator[StartWebsite]:
    started = list[Website]()

    def start(**environment: Any) -> Website:
        started.append(Website(tmp_path / f"web-{len(started)}.log", **environment))
        until(listeners, "it listens")
        return started[-1]

    yield start
    for website in started:
        if website.process.poll() is None:
            website.stop()


@pytest.fixture
def pages() -> Iterator[Listeners]:
    with Listeners() as some:
        yield some


def streams(website: Website, superuser: User) -> int:
    answer = website.request(superuser, "GET", "/api/status")
    assert answer.status in (200, 503), website.log.read_text()
    found: int = json.loads(answer.read())["live"]["streams"]
    return found


def current_token(website: Website, user: User) -> str:
    """Return the live-update token that a page would contain."""
    with Listeners() as some:
        one = some.add(website.port, credentials(user))
        some.until(lambda: bool(one.events), "it is told where it begins")
        return one.events[0].id


def test_real_event_stream_sends_other_users_only_keep_alive_comments(
    start_website: StartWebsite, start_worker: StartWorker, enqueue: Enqueue, pages: Listeners,
    user: User, other_user: User, superuser: User, runs: Callable[[], Any],
) -> None:  # fmt: skip
    website = start_website(SSE_PING_SECONDS=0.2)
    ada, eve, root = (
        pages.add(website.port, credentials(who), current_token(website, who))
        for who in (user, other_user, superuser)
    )
    pages.until_all_listen()
    jobs = [
        str(enqueue(queue, {"fail": "x"} if n else {}).pk) for n in (0, 1) for queue in ("backup", "restore")
    ]
    start_worker(noop=True)

    def ended() -> set[str]:
        return {event.data["id"] for event in ada.events if event.data["event"] in ("completed", "failed")}

    pages.until(lambda: ended() == set(jobs), "ada has heard how her jobs ended")
    marks = len(eve.body)
    pages.until(lambda: len(eve.body) > marks + 9, "eve's stream goes on")
    for stranger in (eve, root):
        first, _, rest = stranger.body.partition(b"\n\n")
        assert re.fullmatch(rb"retry: \d{4}", first)
        assert rest.strip(b":\n") == b"", rest
        assert set(rest.split(b"\n\n")) <= {b":", b""}
    for job in jobs:
        told = [event.data["event"] for event in ada.events if event.data["id"] == job]
        assert told[0] == "progress"
        assert told[-1] in ("completed", "failed")
    assert [event.kind for event in ada.events] == ["message"] * len(ada.events)


def test_disconnected_event_stream_is_released_before_the_next_keep_alive(
    start_website: StartWebsite, pages: Listeners, user: User, superuser: User
) -> None:
    website = start_website()
    for _ in range(10):
        pages.add(website.port, credentials(user))
    pages.until_all_listen()
    assert streams(website, superuser) == 10
    pages.leave()
    until(lambda: streams(website, superuser) == 0, "they are gone", seconds=15)


def test_browser_gets_a_refresh_event_after_the_listen_connection_is_terminated(
    start_website: StartWebsite, pages: Listeners, user: User
) -> None:
    website = start_website()
    one = pages.add(website.port, credentials(user), current_token(website, user))
    pages.until(lambda: one.streaming, "it listens")
    with connection.cursor() as cursor:
        pids = until(listeners, "the listener is idle")
        cursor.execute("SELECT pg_terminate_backend(pid) FROM unnest(%s) AS pid", [pids])
        assert cursor.fetchall() == [(True,)], "there is one LISTEN connection"
    send_job_event(user.pk, "completed")
    pages.until(lambda: bool(one.events), "it is told")
    assert one.events[0].kind == "refresh"
    told = send_job_event(user.pk, "completed")
    expected = {"queue": "backup", "event": "completed", "id": told.id}
    pages.until(lambda: one.events[-1].data == expected, "it hears again")


def test_event_stream_client_that_never_reads_is_dropped(
    start_website: StartWebsite, pages: Listeners, user: User, superuser: User
) -> None:
    website = start_website()
    frozen = pages.add(website.port, credentials(user), buffer=4096)
    until(lambda: streams(website, superuser) == 1, "it listens")

    def told_in_vain() -> bool:
        with connection.cursor() as cursor:
            cursor.execute(
                """SELECT pg_notify(%s, json_build_object('queue', 'backup', 'event', 'completed',
                    'id', gen_random_uuid(), 'user', %s::int)::text) FROM generate_series(1, 90)""",
                [EVENTS, user.pk],
            )
        return streams(website, superuser) == 0

    until(told_in_vain, "it is given up")
    assert frozen.raw == b""
    assert "Traceback" not in website.log.read_text()
    assert "rror" not in website.log.read_text()


def test_logout_or_deactivation_ends_event_streams_and_rejects_reconnects(
    start_website: StartWebsite, pages: Listeners, user: User, other_user: User
) -> None:
    website = start_website()
    headers = credentials(user)
    ada, elsewhere, eve = (
        pages.add(website.port, given, "") for given in (headers, credentials(user), credentials(other_user))
    )
    pages.until_all_listen()
    logout = website.request(user, "POST", "/admin/logout/", b"", Cookie=headers["Cookie"])
    assert logout.status == 200
    pages.until(lambda: ada.ended and elsewhere.ended, "the account's streams end")
    assert not eve.ended
    again = pages.add(website.port, headers)
    pages.until(lambda: again.status > 0, "it is answered")
    assert again.status == 401

    headers = credentials(user)
    new = pages.add(website.port, headers)
    pages.until(lambda: new.streaming, "logged in anew, it listens")
    user.is_active = False
    user.save()
    pages.until(lambda: new.ended, "the stream of a disabled account ends")
    again = pages.add(website.port, headers)
    pages.until(lambda: again.status > 0, "it is answered")
    assert again.status == 401
    assert not eve.ended


def test_idle_connections_block_neither_requests_nor_web_server_shutdown(
    start_website: StartWebsite, user: User
) -> None:
    website = start_website(SSE_MAX_CLIENTS=1)
    silent = [socket.create_connection(("127.0.0.1", website.port)) for _ in range(60)]
    start = time.monotonic()
    assert website.request(user, "GET", "/admin/").status == 200
    assert time.monotonic() - start < 10, "17 threads would wait for the first word of each"
    start = time.monotonic()
    website.process.send_signal(signal.SIGTERM)
    website.process.wait(20)
    assert time.monotonic() - start < 8
    for one in silent:
        one.close()


def test_sse_max_clients_zero_disables_event_streams_but_pages_still_work(
    start_website: StartWebsite, user: User
) -> None:
    website = start_website(SSE_MAX_CLIENTS=0)
    answer = website.request(user, "GET", "/api/events")
    assert answer.status == 503
    assert int(answer.headers["Retry-After"]) > 0
    assert website.request(user, "GET", "/admin/").status == 200


def test_sigterm_ends_open_event_streams_and_the_web_server_exits_promptly(
    start_website: StartWebsite, pages: Listeners, user: User, superuser: User
) -> None:
    website = start_website()
    for _ in range(30):
        pages.add(website.port, credentials(user))
    pages.until_all_listen()
    with Listeners() as frozen:
        for _ in range(3):
            frozen.add(website.port, credentials(user), buffer=4096)
        until(lambda: streams(website, superuser) == 33, "three more listen")
        start = time.monotonic()
        website.process.send_signal(signal.SIGTERM)
        pages.until(lambda: all(one.ended for one in pages.all), "all end", seconds=15)
        pages.leave()
        assert website.process.wait(20) == 0
        # Keep-alive connections of the preceding requests linger for two seconds.
        assert time.monotonic() - start < 15  # The graceful timeout is 20 seconds.


def test_sigterm_stops_the_web_server_in_time_despite_a_stream_and_a_stalled_upload(
    start_website: StartWebsite, pages: Listeners, user: User
) -> None:
    website = start_website()
    one = pages.add(website.port, credentials(user))
    pages.until(lambda: one.streaming, "it listens")
    lines = [f"{name}: {value}" for name, value in credentials(user).items()]
    head = "\r\n".join(["POST /api/uploads?name=half.sql HTTP/1.1", "Host: 127.0.0.1", *lines, ""])
    with socket.create_connection(("127.0.0.1", website.port)) as upload:
        upload.sendall(f"{head}Content-Length: 100000\r\n\r\n{uuid.uuid4()}".encode())
        start = time.monotonic()
        website.process.send_signal(signal.SIGTERM)
        pages.until(lambda: one.ended, "the stream ends", seconds=15)
        website.process.wait(40)
        assert time.monotonic() - start < 30
