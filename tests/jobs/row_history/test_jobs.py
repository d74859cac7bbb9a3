"""Row histories as real jobs, started by the command, the API and the dashboard."""

import re
import shlex
import threading
from pathlib import Path

import pytest
from django.conf import settings
from django.urls import reverse

from dashboard.management.base import JobCommand
from jobs.catalog.encryption import set_encryption
from jobs.models import QueuedJob, RepairChunk, RestoreJob
from jobs.pitr.recovery.replay import Progress
from jobs.runtime.control import Stop
from pgbr.crypto import age
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued, run_queued, start_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.row_history.recorded import mark_caught_up
from tests.waiting import until

pytestmark = pytest.mark.slow
TABLES = """
CREATE TABLE users (id int PRIMARY KEY, plan text, visits int);
CREATE TABLE notes (id int PRIMARY KEY, body text);
INSERT INTO users SELECT n, 'pro', 0 FROM generate_series(1, 300) n
"""


@pytest.fixture
def history(repairs, call, monkeypatch):
    """Return a function that runs the command, and its job while the command waits."""
    wait_for = JobCommand.wait_for

    def work_and_wait(*arguments):
        run_queued()
        return wait_for(*arguments)

    def run(*options):
        repairs.shop.store()
        mark_caught_up(repairs.shop.server)
        return call("history", "shop", "--wait", *options)

    monkeypatch.setattr(JobCommand, "wait_for", work_and_wait)
    return run


def test_one_wrong_write_among_similar_ones_is_found_and_reverted_as_advised(repairs, history):
    shop = repairs.start(TABLES)
    with shop.connect(autocommit=True) as conn:
        for number in range(1, 301):
            conn.execute("UPDATE users SET visits = 1 WHERE id = %s", [number])
            if number == 150:
                mistake = shop.commit("UPDATE users SET plan = 'free' WHERE id = 47")
                (second,) = shop.run("SELECT date_trunc('second', now())")

    said = history("--table=users", "--where=id=47", "--column=plan", f"--until={second}")
    assert f"{mistake}  updated 1 matching row\n  updated id=47\n    plan: 'pro' -> 'free'\n" in said.out, (
        said.err
    )
    assert "Found 1 transaction in public.users from" in said.out
    assert "incomplete" not in said.out
    assert "WAL" in said.err
    preview = repairs.repair(*shlex.split(re.search(r"repair shop (.*)`", said.out)[1]))
    repairs.repair(f"--apply={preview.id}")
    assert shop.run("SELECT count(*) FROM users WHERE plan = 'pro' AND visits = 1") == [300]

    said = history("--table=users", "--column=plan", "--ids")
    assert "Found 2 transactions" in said.err
    assert said.out == ""  # One is reverted, and the other is the repair.


def test_short_lived_rows_are_found_and_ids_are_printed_only_if_none_is_missing(repairs, history, tmp_path):
    key, key_file = age.generate_key(), tmp_path / "key"
    key_file.write_text(key)
    set_encryption(repairs.shop.server.storage, [age.public_key(key)], by=repairs.shop.user)
    repairs.shop.server.storage.refresh_from_db()
    shop = repairs.start(TABLES)
    shop.run("INSERT INTO notes VALUES (1, 'a'), (2, 'b'), (3, NULL)")
    deletions = [str(shop.commit(f"DELETE FROM notes WHERE id = {number}")) for number in (1, 2, 3)]
    assert "--key-file" in history("--table=notes").err
    search = "--table=notes", "--only=deleted", f"--key-file={key_file}"
    assert history(*search, "--ids", "--limit=1").out == f"--transaction={','.join(deletions)}\n"

    truncation = shop.commit("TRUNCATE notes")
    said = history(*search, "--ids")
    assert said.code == 1
    assert said.out == ""
    assert "incomplete" in said.err
    assert str(truncation) in said.err
    (job,) = history(*search, "--json").objects
    assert not job["history"]["complete"]
    assert [entry["changes"][0]["old"]["body"] for entry in job["history"]["entries"]] == [None, "b", "a"]


def test_a_history_is_cancelled_and_run_again(repairs, call, monkeypatch):
    shop, begin, release = repairs.start(TABLES), Progress.begin, threading.Event()
    shop.run("DELETE FROM users WHERE id = 1")
    shop.store()

    def pause_at_the_wal(progress, phase, total=0):
        begin(progress, phase, total)
        if phase == "reading WAL":
            release.wait(60)

    monkeypatch.setattr(Progress, "begin", pause_at_the_wal)
    api = client_for(shop.user)
    body = {"database": "shop", "table": "users", "options": {"where": ["plan=gold"]}}
    job = api.post("/row-histories", body, idempotency_key="k").json()
    assert "WAL" in job["warnings"][0]
    assert api.post("/row-histories", body, idempotency_key="k").json()["id"] == job["id"]
    assert QueuedJob.objects.get(id=job["id"]).needs is None
    run, thread = start_queued()
    until(RestoreJob.objects.filter(progress__phase="reading WAL").exists, "the job reads the WAL")
    assert shop.admin("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' OR relation >= 16384") == [0]
    assert api.post(f"/jobs/{job['id']}/cancel").status_code == 200
    run.control.stop(Stop.CANCEL)  # as a worker's heartbeat does
    release.set()
    thread.join(60)
    assert RestoreJob.objects.get().status == "cancelled"
    assert RepairChunk.objects.count() == 1
    assert list(Path(settings.SCRATCH_FOLDER).glob("*/*/data")) == []
    assert api.get(f"/row-histories/{job['id']}").status_code == 409

    assert call("rerun_job", job["id"]).code == 0
    out = call("wait_job", str(complete_queued().id)).out
    assert "Found no matching change in public.users from" in out
    assert "earlier `--since`" in out


def test_the_search_from_a_database_lists_only_its_transactions(repairs, client):
    shop = repairs.shop
    shop.source.create_database("crm")
    shop.run(TABLES, "crm")
    repairs.start(TABLES)
    own, other = (shop.commit("DELETE FROM users WHERE id = 1", name) for name in ("shop", "crm"))
    shop.store()
    client.force_login(shop.user)
    guide = client.get(reverse("restore-guide", args=[shop.database.pk]), {"what": "rows"})
    values = {bound.name: bound.value() or "" for bound in guide.context["search_form"].criteria()}
    url = reverse("pitr-transactions", args=[shop.server.pk])
    found = client.post(url, values).text
    assert str(own) in found
    assert str(other) not in found
    assert str(other) in client.post(url, {"min_rows": 1}).text


def test_a_row_that_a_transaction_updated_twice_counts_once(repairs, history):
    shop = repairs.start(TABLES)
    shop.commit("UPDATE users SET plan = 'free' WHERE id = 47; UPDATE users SET visits = 1 WHERE id = 47")

    said = history("--table=users", "--since=yesterday", "--until=today")
    assert "updated 1 matching row (2 updates)" in said.out, said.err
    assert "yesterday is read as" in said.err
