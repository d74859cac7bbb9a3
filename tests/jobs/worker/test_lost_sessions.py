"""A proxy before the metadata database loses sessions, but keeps their sockets open."""

import json
import urllib.request
from urllib.error import HTTPError

import pytest
from django.db import connection

from jobs.models import QueuedJob
from tests.dashboard.events.conftest import send_job_event
from tests.listeners import Listeners
from tests.proxy import Proxy
from tests.waiting import until
from tests.website import Website, credentials
from tests.workers import database_url

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("runs")]

SECONDS = 30  # The supervisor replaces a hung process only after a minute.


@pytest.fixture
def proxy():
    with Proxy(("127.0.0.1", int(connection.settings_dict["PORT"]))) as running:
        yield running


@pytest.fixture
def environment(proxy):
    url = database_url().replace(f":{connection.settings_dict['PORT']}/", f":{proxy.port}/")
    url += "?connect_timeout=2"
    return {"DATABASE_URL": url, "DJANGO_SETTINGS_MODULE": "tests.settings_impatient"}


@pytest.fixture
def website(environment, tmp_path):
    running = Website(tmp_path / "web.log", **environment)
    yield running
    running.stop()


def wait_for_status(job, status):
    until(QueuedJob.objects.filter(id=job.id, status=status).exists, f"it is {status}", seconds=SECONDS)


def readiness(website):
    try:
        response = urllib.request.urlopen(f"{website.url}/api/ready", timeout=SECONDS)
    except HTTPError as error:
        response = error
    return json.load(response)["status"]


def test_polls_and_heartbeats_go_on_while_the_listener_waits(proxy, environment, start_worker, enqueue):
    running = enqueue(payload={"seconds": 600})
    start_worker("--queue", "backup", noop=True, CHECK_SECONDS=600, **environment)
    wait_for_status(running, "active")
    until(lambda: proxy.listeners, "it listens")

    proxy.forget(listeners_only=True)
    until(lambda: proxy.bites["forget"], "a probe is lost")
    running.refresh_from_db()

    wait_for_status(enqueue(), "completed")
    later = QueuedJob.objects.filter(claim_id=running.claim_id, heartbeat_at__gt=running.heartbeat_at)
    until(later.exists, "a heartbeat arrives", seconds=SECONDS)


def test_workers_listener_reconnects(proxy, environment, start_worker, enqueue):
    without_polls = {"POLL_SECONDS": 60, "HEARTBEAT_SECONDS": 60, "STALE_SECONDS": 600}
    start_worker("--queue", "backup", noop=True, **environment | without_polls)
    until(lambda: proxy.listeners, "it listens")

    proxy.forget(listeners_only=True)

    wait_for_status(enqueue(), "completed")
    until(lambda: proxy.listeners, "it listens again", seconds=SECONDS)
    wait_for_status(enqueue(), "completed")


def test_worker_replaces_lost_sessions_and_finishes_its_job(proxy, environment, start_worker, enqueue, runs):
    running = enqueue(payload={"seconds": 3})
    worker = start_worker("--queue", "backup", noop=True, STALE_SECONDS=30, **environment)
    until(runs, "the job runs")
    until(lambda: "worker ready" in worker.text(), "all processes are connected")

    proxy.forget()

    wait_for_status(enqueue(), "completed")
    wait_for_status(running, "completed")
    running.refresh_from_db()
    assert running.stalls == 0
    assert "killed" not in worker.text()


def test_web_server_replaces_lost_sessions_and_is_not_ready_while_they_all_hang(proxy, website, user):
    until(lambda: proxy.listeners, "it listens")
    with Listeners() as pages:
        page = pages.add(website.port, credentials(user))
        pages.until(lambda: page.events, "the stream begins")
        assert readiness(website) == "ok"
        before = len(page.events)

        proxy.forget()

        pages.until(lambda: len(page.events) > before, "the page is told to refresh", SECONDS)
        sent = send_job_event(user.id)
        pages.until(lambda: sent.id.encode() in page.body, "events arrive again", SECONDS)
    assert readiness(website) == "ok"

    proxy.stall()
    assert readiness(website) == "down"
