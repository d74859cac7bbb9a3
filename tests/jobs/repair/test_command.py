"""`enqueue_repair`, with a real worker wherever the command waits."""

import io
import re
import shlex
import sys
from dataclasses import replace

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command

from dashboard.health.problems import live_workers
from dashboard.management.commands import enqueue_repair
from jobs.models import ActivityEvent, PitrServer, QueuedJob, RestoreJob
from jobs.pitr.servers import addresses_of, join_addresses
from jobs.pitr.transactions import find_transaction
from jobs.pitr.transactions.summary import DroppedColumn
from jobs.repair.orders.source import CANNOT_TELL
from jobs.times import parse_time
from tests.dashboard.management.conftest import call as call
from tests.dashboard.management.helpers import Terminal
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.ordering import CONFLICT, IDS, MARKER, VISITS
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.servers import APP
from tests.waiting import until

FROM_BACKUP = ("enqueue_repair", "shop", "--user", "ada", "--from", "latest", "--table", "orders")


@pytest.fixture
def work(start_worker):
    def start():
        start_worker("--queue", "restore")
        until(live_workers("restore").exists, "the worker is ready")

    return start


def advised(text, name):
    """Return the arguments of the command `name` in a message."""
    return shlex.split(re.search(rf"manage.py ({name} [^`]*)`", text)[1])


def test_repair_from_a_backup_is_confirmed_with_counts_and_its_advice_works(
    backed_up, work, call, monkeypatch
):
    work()
    refused = call(*FROM_BACKUP)
    assert (refused.code, refused.out) == (2, "")
    assert "public.orders: 2 rows inserted" in refused.err
    assert CANNOT_TELL in refused.err
    assert MARKER not in refused.err
    assert backed_up.run(IDS) == [1, 4, 5, 6]

    done = call(*advised(refused.err, "repair"), "--wait")
    assert done.code == 0, done
    assert "changed public.orders: 2 rows inserted" in done.out
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]
    nothing = call(*FROM_BACKUP)
    assert (nothing.code, "There is nothing to repair." in nothing.err) == (0, True)

    backed_up.run("DELETE FROM orders WHERE id = 1")
    monkeypatch.setattr(sys, "stdin", Terminal(f"{backed_up.name}\n"))
    call_command(*FROM_BACKUP, "--wait", stdout=io.StringIO(), stderr=(prompt := io.StringIO()))
    assert f"public.orders: 1 row inserted. Type {backed_up.name} to confirm" in prompt.getvalue()
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]


def test_transaction_is_previewed_stopped_by_a_conflict_reverted_and_undone(streamed, work, call):
    mistake = streamed.mistake("UPDATE orders SET note = E'\\x1b[2Jwrong' WHERE id < 3; DELETE FROM visits")
    streamed.run("UPDATE orders SET note = 'later' WHERE id = 2")
    revert, notes = (
        ("enqueue_repair", "shop", "--transaction", mistake),
        "SELECT note FROM orders ORDER BY id",
    )
    refused = call(*revert)
    assert (refused.code, QueuedJob.objects.filter(queue="restore").count()) == (2, 0)
    assert "deleted 3 rows from visits; updated 2 rows in orders" in refused.err
    work()

    preview = call(*revert, "--preview", "--wait")
    assert preview.code == 0, preview
    assert "conflict: 1 row of public.orders: changed later in note" in preview.out
    assert "normally locks only the rows that it changes" in preview.out
    assert re.search(r"\*old -> \\x1b\[2Jwrong", preview.out)
    assert "* marks" in preview.out
    assert "\x1b" not in preview.out

    stopped = call(*revert, "--yes", "--wait", "--json")
    (job,) = stopped.objects
    assert (stopped.code, job["kind"], job["repair"]["stopped_by_conflicts"]) == (1, "repair", True)
    assert "`--skip-conflicts`" in job["error"]
    assert "`--keep-column`" in job["error"]
    assert MARKER not in stopped.out
    assert streamed.run(VISITS) == []
    (shown,) = call(*advised(job["error"], "job wait"), "--json").objects
    assert [one["current"] for one in shown["samples"] if one["conflict"]] == [["2", f"{MARKER}-2", "later"]]

    (job,) = call(*revert, "--skip-conflicts", "--yes", "--wait", "--json").objects
    assert job["status"] == "completed", job["error"]
    assert (streamed.run(notes)[:2], streamed.run(VISITS)) == (["old", "later"], ["a", "a", "b"])
    again = call(*revert, "--yes")
    assert (again.code, f"Job {job['id']} has already reverted" in again.err) == (2, True)
    assert call(*advised(again.err, "undo"), "--yes").code == 0
    assert streamed.run(VISITS) == []
    assert ActivityEvent.objects.filter(action="view rows").count() == 2


def test_repair_from_a_time_restores_a_column_of_the_filtered_rows(streamed, call):
    at = streamed.store().isoformat()
    streamed.mistake("UPDATE orders SET note = 'wrong'")
    queued = call("enqueue_repair", "shop", "--at", at, "--table", "orders", "--column", "note",
                  "--where", "id=2", "--yes", "--json")  # fmt: skip
    assert (queued.code, queued.objects[0]["repair"]["where_columns"]) == (0, ["id"])
    assert CANNOT_TELL in queued.err
    assert f"{CANNOT_TELL} Check the counts: public.orders: 1 row updated." in complete_queued().warnings
    assert streamed.run("SELECT id FROM orders WHERE note = 'old'") == [2]


def test_transaction_of_another_database_is_refused_with_advice_that_works(streamed, call):
    mistake = streamed.mistake("DELETE FROM visits")
    streamed.run("CREATE DATABASE other")
    call("add_database", "other", "--url", "-", stdin=streamed.source.url("other"))
    PitrServer.objects.update(address=join_addresses(addresses_of(streamed.database)))
    refused = call("enqueue_repair", "other", "--transaction", mistake, "--yes")
    assert (refused.code, 'Its database is "shop"' in refused.err) == (2, True), refused
    assert call("enqueue_repair", "other", "--into", "shop", "--transaction", mistake, "--yes").code == 0


def test_role_that_cannot_write_is_refused_before_a_replay_and_a_dropped_column_is_quoted(streamed, call):
    at = streamed.store().isoformat()
    revert = ("--transaction", streamed.mistake("DELETE FROM visits; DELETE FROM orders WHERE id = 1"))
    streamed.admin("CREATE ROLE boss; ALTER TABLE orders OWNER TO boss")

    def refused(*arguments):
        said = call("enqueue_repair", "shop", *arguments, "--preview")
        assert said.code == 2, said
        return said.err

    for given in (revert, ("--at", at, "--table", "orders")):
        assert re.search('orders belongs to "boss".* with the owner.*`--into`', refused(*given))
    assert 'GRANT "boss" TO "app";' in refused(*revert)
    assert re.search("cannot switch.*`--into`", refused(*revert, "--role", "boss"))
    assert not RestoreJob.objects.exists()
    assert call("enqueue_repair", "shop", *revert, "--keep-table", "orders", "--preview").code == 0
    streamed.admin(f"GRANT boss TO {APP} WITH INHERIT FALSE; ALTER TABLE visits OWNER TO boss")
    assert "Use `--role boss`" in refused(*revert)
    assert call("enqueue_repair", "shop", *revert, "--role", "boss", "--preview").code == 0

    column = {"schema": "Sales", "table": "it's", "column": "E mail"}
    found = find_transaction(streamed.server, revert[1])
    drop = replace(found, tables=(), dropped_columns=(DroppedColumn(**column),))
    drop.to_row(streamed.server).save()
    options = re.search(r"bring back with `(.*)`", call("list_transactions", "shop").out)[1]
    assert shlex.split(options)[2:] == ["--table", '"Sales"."it\'s"', "--column", '"E mail"']
    assert parse_time(shlex.split(options)[1]) == drop.just_before


def test_confirmation_stops_waiting_for_its_preview_when_the_last_worker_is_gone(
    backed_up, call, monkeypatch
):
    answers = iter([User.objects.all(), User.objects.none()])
    monkeypatch.setattr(enqueue_repair, "live_workers", lambda _queue: next(answers))
    said = call(*FROM_BACKUP)
    assert (said.code, "No worker is running" in said.err) == (2, True)
    assert RestoreJob.objects.get().mode == "preview"


def test_invalid_requests_are_refused_before_a_job_is_queued(backed_up, call):
    backed_up.run(CONFLICT)
    base = ("enqueue_repair", "shop", "--user", "ada")
    for arguments, words in (
        (FROM_BACKUP, "No worker is running"),
        ((*base, "--from", "latest", "--yes"), "Select the tables"),
        ((*FROM_BACKUP, "visits", "--yes"), "visits"),
        ((*FROM_BACKUP, "a.b.c"), "too many dots"),
        ((*FROM_BACKUP, "--where", MARKER), "COLUMN=VALUE"),
        ((*FROM_BACKUP, "--column", ""), "`--column` takes"),
        ((*FROM_BACKUP, "--lock-timeout", "-1"), "--lock-timeout"),
        ((*FROM_BACKUP, "--source-database", "x"), "only for `--at`"),
        ((*FROM_BACKUP, "--into", "missing"), "no database named"),
        ((*base, "--transaction", "1-1-1"), "requires a pgbr superuser"),
        ((*base, "--apply", str(backed_up.backup.id)), "was not found"),
    ):
        said = call(*arguments)
        assert (said.code, words in said.err, MARKER in said.err) == (2, True, False), said
    call("add_database", "again", "--user", "ada", "--url", "-", stdin=backed_up.url)
    assert "`--from latest:NAME` takes" in call("enqueue_repair", "again", *FROM_BACKUP[2:]).err
    assert not RestoreJob.objects.exists()
