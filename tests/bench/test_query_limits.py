"""Limits on the statements of each page and of an idle minute. Raise one only for a reason worth its cost."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psycopg
import pytest
from django.db import connection
from django.db.models.sql import Query
from django.test.utils import CaptureQueriesContext

from bench import crowd
from dashboard.wiring.handlers import KindProcessor
from dashboard.wiring.upkeep import TASKS
from jobs.metadata.connections import close_spare_connection
from jobs.worker import queue_process, upkeep
from jobs.worker.registry import ProcessIdentity
from pgbr.database import base
from tests.dashboard.pages.conftest import browser

pytestmark = pytest.mark.slow

# The statements that a page sends, and the queries and subqueries that Django copies to build them.
PAGE_LIMITS = {
    "/admin/": (47, 230),
    "/live/now/": (11, 50),
    "/admin/jobs/database/": (10, 310),
    "/admin/jobs/backupjob/": (14, 130),
    "/admin/jobs/restorejob/": (15, 60),
    "/admin/jobs/migrationjob/": (13, 60),
    "/admin/jobs/queuedjob/": (8, 30),
    "/admin/jobs/storage/": (10, 40),
    "/admin/jobs/activityevent/": (8, 20),
    "/admin/schedules/schedule/": (12, 50),
}
UPKEEP_STATEMENTS, QUEUE_STATEMENTS = 180, 30  # per minute, without the connections' health checks


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)

    def counted(*arguments, **keywords):
        calls.append(1)
        return original(*arguments, **keywords)

    monkeypatch.setattr(owner, name, counted)
    return calls


@pytest.mark.django_db
def test_pages_stay_within_their_limits(monkeypatch):
    client = browser(crowd.make(crowd.Size(databases=30, history=600, acts=2)).superuser)
    copies, exceeded = count_calls(monkeypatch, Query, "clone"), {}
    for address, (max_statements, max_copies) in PAGE_LIMITS.items():
        client.get(address)
        copies.clear()
        with CaptureQueriesContext(connection) as statements:
            assert client.get(address).status_code == 200
        if len(statements) > max_statements or len(copies) > max_copies:
            exceeded[address] = (len(statements), len(copies))
    assert exceeded == {}


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=1000.0)
    clock.time = clock.monotonic = lambda: clock.now
    for module in (upkeep, queue_process):
        monkeypatch.setattr(module, "time", clock)
    monkeypatch.setattr(base, "is_read_only", lambda _: False)  # Their number depends on the real time.
    return clock


def run_a_minute(clock, steps):
    for _ in range(12):
        clock.now += 5
        for step in steps:
            step()


@pytest.mark.django_db(transaction=True)
def test_idle_upkeep_stays_within_its_limit_and_opens_no_connection(clock, monkeypatch):
    process = upkeep.UpkeepProcess(ProcessIdentity("upkeep", "upkeep"), TASKS)
    with ThreadPoolExecutor(1) as slow_thread:
        steps = []
        for loop in process.loops:
            in_thread = lambda loop=loop: slow_thread.submit(loop.run_once).result()  # noqa: E731
            steps.append(in_thread if loop._slots else loop.run_once)
        try:
            run_a_minute(clock, steps)
            statements = count_calls(monkeypatch, psycopg.Cursor, "execute")
            connections = count_calls(monkeypatch, base.DatabaseWrapper, "connect")
            run_a_minute(clock, steps)
        finally:
            close_spare_connection()
    assert len(connections) == 0
    assert 0 < len(statements) <= UPKEEP_STATEMENTS


@pytest.mark.django_db(transaction=True)
def test_an_idle_queue_stays_within_its_limit(clock, monkeypatch):
    process = queue_process.QueueProcess(ProcessIdentity("backup", "backup", 5), KindProcessor())
    try:
        run_a_minute(clock, [process.run_once])
        statements = count_calls(monkeypatch, psycopg.ClientCursor, "execute")
        run_a_minute(clock, [process.run_once])
    finally:
        process._listener.close()
    assert 0 < len(statements) <= QUEUE_STATEMENTS
