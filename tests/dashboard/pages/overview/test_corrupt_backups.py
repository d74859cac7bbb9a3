"""A completed backup that later fails a drill or an integrity check is not shown as good."""

from __future__ import annotations

import pytest
from django.test import Client

from dashboard.health import database_rows as databases
from jobs.models import Storage
from tests.dashboard.pages.overview.conftest import MakeDatabase, MakeRun, add_backup_copy
from tests.dashboard.pages.overview.overview import rows, state_of
from tests.schedules.conftest import ago

pytestmark = pytest.mark.django_db
WHY = "Its checksum has changed."


def test_failed_drill_flags_the_database_until_there_is_a_newer_backup(
    new_database: MakeDatabase, new_run: MakeRun
) -> None:
    shop = new_database("shop")
    new_run(shop, proof="failed")
    assert databases.summarize(rows(shop.user)) == "shop needs attention."
    assert state_of(shop) == "disproven"
    new_run(shop, at=ago(hours=1))
    assert state_of(shop) == "good"


@pytest.mark.parametrize("has_older", [False, True])
def test_overview_reports_that_the_newest_backup_is_corrupt(
    client: Client, new_database: MakeDatabase, new_run: MakeRun, away: Storage, has_older: bool
) -> None:
    shop = new_database("shop")
    if has_older:
        new_run(shop, at=ago(days=2))
    run = new_run(shop)
    run.copies.update(state="failed", completed_at=run.completed_at, error=WHY)
    page = client.get("/admin/").content.decode()
    assert state_of(shop) == "damaged"
    assert WHY in page
    assert ("No usable backup" in page) is not has_older
    add_backup_copy(run, away)
    assert state_of(shop) == "good"


@pytest.mark.parametrize("path", ["", "{}/change/"])
def test_passed_drill_loses_its_success_badge_when_no_valid_copy_is_left(
    client: Client, new_database: MakeDatabase, new_run: MakeRun, path: str
) -> None:
    run = new_run(new_database("shop"), proof="proven", proof_at=ago(hours=1))
    address = f"/admin/jobs/backupjob/{path.format(run.pk)}"
    assert b"badge-good" in client.get(address).content
    run.copies.update(state="failed", completed_at=run.completed_at, error=WHY)
    page = client.get(address).content
    assert b"badge-good" not in page
    assert b"Drill passed, but no valid copy" in page
