"""How much would be lost now is never understated, and only real targets go without backups."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import Client
from django.utils.html import strip_tags

from jobs.models import BackupJob, Database, MigrationJob, PitrServer, RestoreJob, Storage
from schedules.models import Schedule
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.overview.conftest import MakeDatabase, MakePlan, MakeRun
from tests.dashboard.pages.overview.overview import state_of
from tests.jobs.pitr import stored
from tests.jobs.pitr.stored import day
from tests.schedules.conftest import ago

pytestmark = pytest.mark.django_db


@pytest.fixture
def shop(new_database: MakeDatabase) -> Database:
    return new_database("shop")


@pytest.fixture
def server(shop: Database, superuser: User, tmp_path: Path, new_run: MakeRun) -> PitrServer:
    """Return the server of a database with a dump from day 20. Its window is from day 25.5 to day 27."""
    new_run(shop, at=day(20))
    made = stored.make_server(superuser, stored.folder_storage(tmp_path / "wal"))
    made.address, made.caught_up_at = "db.example.test:5432", day(27)
    made.save()
    stored.put_days(made, 25, 26)
    stored.put_base(made, 25.5)
    return made


def cell(user: User, label: str = "Would be lost now") -> str:
    after = browser(user).get("/admin/").text.partition(f'data-label="{label}"')[2]
    return " ".join(strip_tags(after.partition(">")[2].partition("</td>")[0]).split())


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        ({}, "3d of changes Backup as of"),
        ({"flags": {"exclude_table_data": ["log"]}}, "3d of changes and rows of log"),
        ({"manifest": {"missing_rows": {"unlogged": ["public.a"]}}}, "3d of changes and the rows"),
        ({"manifest": {"standby": {"replayed_at": day(25).isoformat()}}}, "5d"),
        ({"manifest": {"standby": {"problem": "paused"}}}, "Unknown"),
        ({"flags": {"tables": ["a"]}}, "All but a partial backup"),
        ({"flags": {"schema_only": True}}, "All data"),
        ({"proof": "failed"}, "Everything"),
    ],
    ids=["full", "omission", "missing rows", "standby", "paused", "partial", "schema", "failed drill"],
)
def test_loss_counts_from_the_snapshot_and_includes_what_the_backup_lacks(
    shop: Database, new_run: MakeRun, columns: dict[str, Any], expected: str
) -> None:
    new_run(shop, at=ago(hours=1), started_at=ago(days=3), **columns)
    assert cell(shop.user).startswith(expected)


def test_newer_backups_that_cannot_restore_everything_do_not_reduce_the_loss(
    shop: Database, new_run: MakeRun
) -> None:
    new_run(shop, at=ago(days=4))
    new_run(shop, flags={"tables": ["a"]})
    new_run(shop, proof="failed")
    new_run(shop).copies.update(state="failed")
    assert cell(shop.user).startswith("4d of changes")


def test_stalled_streaming_counts_from_the_windows_end_and_only_for_superusers(
    shop: Database, server: PitrServer, new_run: MakeRun
) -> None:
    shown = cell(server.user)
    assert shown.startswith("3d")
    assert "Point-in-time recovery" in shown
    assert "not advancing" in shown
    assert "PITR stalled" in cell(server.user, "Status")
    assert "OK" in cell(shop.user, "Status")
    assert cell(shop.user).startswith("10d")
    assert "recovery" not in cell(shop.user)
    new_run(shop, at=ago(days=1))
    assert cell(server.user).startswith("1d of changes Backup")
    assert f'/admin/pitr/{server.pk}/#window"' in browser(server.user).get("/admin/").text


def test_a_database_with_a_base_backup_lacks_only_a_dump(
    shop: Database, server: PitrServer, capsys: pytest.CaptureFixture[str]
) -> None:
    BackupJob.objects.filter(database=shop).update(trashed_at=ago(days=1))
    assert "No dump" in cell(server.user, "Status")
    assert "has no successful dumpadded " in strip_tags(browser(server.user).get("/admin/").text)
    call_command("status", "--user", server.user.username)
    assert " No dump " in capsys.readouterr().out


def test_wal_after_a_gap_or_from_a_fast_clock_does_not_reduce_the_loss(server: PitrServer) -> None:
    stored.put_days(server, 29, 29)
    PitrServer.objects.update(caught_up_at=ago(seconds=1))
    assert cell(server.user).startswith("3d")
    PitrServer.objects.update(caught_up_at=day(26))
    assert cell(server.user).startswith("4d")


def test_recovery_that_failed_its_drill_does_not_count(server: PitrServer) -> None:
    PitrServer.objects.update(drill_id=server.pk, drill_result="failed", drill_at=ago(days=2))
    assert cell(server.user).startswith("10d")
    assert "Drill failed 2 days ago, point-in-time recovery" in cell(server.user, "Last restore test")


def test_a_database_is_not_ok_while_a_problem_concerns_it(shop: Database, server: PitrServer) -> None:
    stored.put_days(server, 27, 29)
    PitrServer.objects.update(caught_up_at=ago(days=-1))
    assert "OK" in cell(server.user, "Status")
    PitrServer.objects.update(drill_id=server.pk, drill_result="failed", drill_at=ago(days=2))
    assert "Problem" in cell(server.user, "Status")
    assert "OK" in cell(shop.user, "Status")
    BackupJob.objects.filter(database=shop).update(alarm=["orders is empty."])
    assert "Problem" in cell(shop.user, "Status")


def test_alert_for_a_backup_that_grew_does_not_claim_a_loss(
    shop: Database, server: PitrServer, client: Client
) -> None:
    grown = "The backup is 67,000,000 bytes. The previous one was 110,000 bytes."
    assert BackupJob.objects.filter(database=shop).update(alarm=[grown])
    client.force_login(shop.user)
    page = client.get("/admin/").content.decode()
    assert grown in page
    assert "has changed unexpectedly" in page


def test_recovery_of_another_server_or_in_a_lost_storage_does_not_count(server: PitrServer) -> None:
    PitrServer.objects.update(address="other.example.test:5432")
    assert "OK" in cell(server.user, "Status")
    assert cell(server.user).startswith("10d")
    PitrServer.objects.update(address=server.address)
    Storage.objects.filter(pk=server.storage_id).update(lost_at=ago(hours=1))
    assert cell(server.user).startswith("10d")


@pytest.mark.usefixtures("workers")
def test_overview_is_not_all_clear_beside_a_recent_drop(shop: Database, server: PitrServer) -> None:
    stored.put_days(server, 27, 29)
    PitrServer.objects.update(caught_up_at=ago(days=-1))
    root = browser(server.user)
    assert "summary-icon good" in root.get("/admin/").text
    point = stored.drop_table(29.99)
    point.server = server
    point.save()
    page = root.get("/admin/").text
    assert "summary-icon good" not in page
    assert "shop needs attention." in page
    assert "Data changed" in cell(server.user, "Status")
    for url in ("/admin/", "/admin/jobs/database/", f"/admin/jobs/database/{shop.pk}/overview/"):
        assert "public.orders" in root.get(url).text.partition("Would be lost now")[0]
        assert "public.orders" not in browser(shop.user).get(url).text


def test_a_database_that_was_restored_or_migrated_into_still_needs_backups(shop: Database) -> None:
    done = {"user": shop.user, "status": "completed", "mode": "replace", "target_name": "shop"}
    RestoreJob.objects.create(database=shop, **done)
    MigrationJob.objects.create(target_database=shop, **done)
    assert "has no successful dump" in browser(shop.user).get("/admin/").text


def test_a_refreshed_database_needs_no_backups_while_the_schedule_is_enabled(
    shop: Database, new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan
) -> None:
    staging, client = new_database("staging"), browser(shop.user)
    new_run(shop)
    new_plan(shop, refresh_target=staging)
    page = client.get("/admin/").text
    assert "shop is backed up." in page
    assert "no successful dump" not in page
    assert "each new backup of shop" in client.get(f"/admin/jobs/database/{staging.pk}/schedules/").text
    Schedule.objects.update(enabled=False)
    assert state_of(staging) == "never"


def test_only_a_target_does_not_silence_a_protected_scheduled_or_failing_database(
    new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan
) -> None:
    rows = [new_database(name, target_only=True, protected=name == "b") for name in "abcd"]
    new_plan(rows[2])
    new_run(rows[3], "failed")
    assert [state_of(row) for row in rows] == ["target", "never", "never", "failing"]
