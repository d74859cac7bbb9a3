"""A running history shows the matches in its newest WAL, which never pass for its result."""

import io
import threading
from contextlib import contextmanager
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db import connection
from django.utils import timezone

from dashboard.pages.repair.detail import LIVE_HEADER
from jobs.models import RepairChunk, RestoreJob
from jobs.pitr.recovery.replay import Progress
from jobs.requests.row_history import read_query
from jobs.row_history import provisional, stored
from jobs.row_history.enqueue import HistoryOrder, enqueue_history
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import start_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.row_history.recorded import mark_caught_up
from tests.waiting import until

pytestmark = pytest.mark.slow

USERS = "CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'Ann'), (2, 'Anna')"


def two_mistakes(shop):
    """Return an early and a late mistake, with a checkpoint and most of the WAL between them."""
    early = shop.commit("UPDATE users SET name = 'wrong early' WHERE id = 1")
    for _ in range(8):
        shop.run("SELECT pg_logical_emit_message(true, 'test', '')")
        shop.admin("SELECT pg_switch_wal()")
    shop.admin("CHECKPOINT")
    late = shop.commit("UPDATE users SET name = 'wrong late' WHERE id = 2")
    shop.store()
    mark_caught_up(shop.server)
    return str(early), str(late)


@contextmanager
def paused_search(shop, monkeypatch, when_queued=str, **query):
    """Yield a job, and let it continue after its provisional pass only when the block ends."""
    release, begin, phases = threading.Event(), Progress.begin, []

    def pause_before_the_final_pass(progress, *arguments):
        begin(progress, *arguments)
        phases.append(progress.phase)
        if phases[-1] == "reading WAL" and phases.count("reading WAL") == 2:
            release.wait(120)

    monkeypatch.setattr(provisional, "MIN_BYTES", 0)
    monkeypatch.setattr(Progress, "begin", pause_before_the_final_pass)
    order = HistoryOrder(shop.server, shop.database, read_query(**query))
    job_id = enqueue_history(order, (), by=shop.user)
    when_queued(RestoreJob.objects.get(id=job_id))
    _, thread = start_queued()
    try:
        until(lambda: phases.count("reading WAL") == 2, "the provisional pass has ended")
        yield RestoreJob.objects.get(id=job_id)
    finally:
        release.set()
        thread.join(120)


@pytest.mark.parametrize("query", [{"table": "", "search": "wrong"}, {"table": "users"}])
def test_the_page_shows_the_newest_match_for_a_preview_but_no_selection(repairs, client, monkeypatch, query):
    shop = repairs.start(USERS)
    early, late = two_mistakes(shop)
    client.force_login(shop.user)
    with paused_search(shop, monkeypatch, **query) as row:
        url = row.kind.url(row.id)
        page = client.get(url).text
        assert "is still running" in page
        assert f'form="preview-one" name="transaction" value="{late}"' in page
        assert early not in page
        assert 'type="checkbox" name="transaction"' not in page
        refreshed = client.get(url, headers={LIVE_HEADER: "1"}).text
        assert "data-live-go" in refreshed
        assert "wrong late" not in refreshed
        assert client_for(shop.user).get(f"/row-histories/{row.id}").status_code == 409
        assert "wrong" not in str([*RestoreJob.objects.values(), *RepairChunk.objects.values()])
        assert repairs.repair(f"--transaction={late}", "--preview").status == "completed"

    page = client.get(url).text
    assert "is still running" not in page
    assert f'value="{early},{late}" id="select-all"' in page
    assert not RepairChunk.objects.filter(part=stored.PROVISIONAL).exists()


def test_provisional_rows_need_a_superuser_and_expire(repairs, client, monkeypatch):
    shop = repairs.start(USERS)
    two_mistakes(shop)
    client.force_login(shop.user)
    with paused_search(shop, monkeypatch, table="", search="wrong") as row:
        url = row.kind.url(row.id)
        type(shop.user).objects.filter(pk=shop.user.pk).update(is_superuser=False)
        assert "wrong late" not in client.get(url).text
        type(shop.user).objects.filter(pk=shop.user.pk).update(is_superuser=True)
        assert "wrong late" in client.get(url).text
        RepairChunk.objects.update(expires_at=timezone.now() - timedelta(seconds=1))
        assert "wrong late" not in client.get(url).text


def test_only_the_text_of_a_waiting_command_has_provisional_rows(repairs, call, monkeypatch):
    shop = repairs.start(USERS)
    early, late = two_mistakes(shop)
    output = io.StringIO()

    def wait(job_id):
        call_command("wait_job", str(job_id), stdout=output, stderr=io.StringIO())
        connection.close()

    with paused_search(shop, monkeypatch, table="", search="wrong") as row:
        assert late not in call("wait_job", str(row.id), "--json", "--timeout=0").out
        waiting = threading.Thread(target=wait, args=[row.id])
        waiting.start()
        until(lambda: "so far. The job continues" in output.getvalue(), "the command prints the match")
        assert late in output.getvalue()
        assert early not in output.getvalue()
    waiting.join(60)
    assert output.getvalue().count("Provisional result") == 1
    assert "Found 2 transactions in all tables" in output.getvalue()
