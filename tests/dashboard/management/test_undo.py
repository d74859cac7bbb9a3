"""Back up, restore in two modes and undo the restore, using only commands and a real worker."""

from __future__ import annotations

import re
import uuid

import pytest
from django.contrib.auth.models import User

from jobs.models import RestoreJob
from tests.conftest import StartWorker
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.targets import DDL, MakeTarget
from tests.dashboard.management.targets import make_target as make_target


@pytest.mark.django_db(transaction=True)
def test_commands_restore_undo_redo_and_drop_the_previous_database(
    call: Call, make_target: MakeTarget, start_worker: StartWorker
) -> None:
    shop = make_target("shop", DDL)
    start_worker("--queue", "backup", "--queue", "restore")
    assert call("enqueue_backup", "shop", "--wait").code == 0
    shop.run("DELETE FROM orders WHERE n > 10")

    beside = call(
        "enqueue_restore", "latest:shop", "--into", "shop", "--as", f"{shop.name} copy", "--wait", "--json"
    )
    assert beside.code == 0, beside
    assert [printed["status"] for printed in beside.objects] == ["completed"]
    assert shop.number("SELECT count(*) FROM orders", f"{shop.name} copy") == 50
    assert shop.number("SELECT count(*) FROM orders") == 10

    replaced = call("enqueue_restore", "latest:shop", "--into", "shop", "--yes", "--wait")
    assert replaced.code == 0, replaced
    assert shop.number("SELECT count(*) FROM orders") == 50
    row = RestoreJob.objects.get(mode="replace")
    assert row.kept_name is not None
    assert re.search(f"manage.py undo {row.id}` .*{row.kept_name}", replaced.out)
    assert f"{row.id}  {shop.name}" in call("undo_restore").out

    assert "Pass --yes" in call("undo_restore", str(row.id)).err
    undone = call("undo_restore", str(row.id), "--yes")
    assert undone.code == 0
    assert undone.out.startswith(f"{shop.name} is back in its state before the restore. Anything")
    assert shop.number("SELECT count(*) FROM orders") == 10

    twice = call("undo_restore", str(row.id), "--yes")
    assert (twice.code, "already been undone" in twice.err) == (2, True)
    redone = call("undo_restore", str(row.id), "--redo", "--yes")
    assert redone.code == 0
    assert redone.out.startswith(f"{shop.name} has the restored data again. Anything written since the Undo")
    assert shop.number("SELECT count(*) FROM orders") == 50
    assert "was not undone" in call("undo_restore", str(row.id), "--redo", "--yes").err
    assert call("undo_restore", str(row.id), "--yes").code == 0
    assert shop.number("SELECT count(*) FROM orders") == 10

    row.refresh_from_db()
    assert call("undo_restore", str(row.id), "--drop", "--yes").code == 0
    assert shop.databases() == [shop.name, f"{shop.name} copy"]
    assert call("undo_restore").out == "There are no jobs that can be undone.\n"
    again = call("undo_restore", str(row.id), "--yes")
    assert (again.code, f"Job {row.id} has no previous database" in again.err) == (2, True)


def test_undo_restore_reports_an_unknown_or_another_users_job_as_not_found(
    call: Call, superuser: User, user: User
) -> None:
    theirs = RestoreJob.objects.create(
        user=superuser, database_name="shop", target_name="shop", status="completed", kept_name="shop_before"
    )

    for job_id in (theirs.id, uuid.uuid4()):
        said = call("undo_restore", str(job_id), "--yes", "--user", user.username)
        assert (said.code, f"migration {job_id} was not found" in said.err) == (2, True)
