"""Each kind of problem that the Overview reports."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now
from django.test import Client
from django.utils import timezone
from pytest_django.fixtures import Settings

from dashboard.health import problem_kinds
from dashboard.health.overview import overview_problems
from dashboard.health.problem_groups import AttentionGroup, group_by_kind
from dashboard.health.problem_kinds import ProblemKind, Severity
from dashboard.health.problems import Problem, Scope
from jobs.catalog.storages import default_storage
from jobs.models import BackupCopy, Database, Notification, NotificationTarget, Storage, WorkerProcess
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.overview.conftest import MakeDatabase, MakePlan, MakeRun, add_backup_copy
from tests.schedules.conftest import ago

pytestmark = [pytest.mark.slow, pytest.mark.django_db, pytest.mark.usefixtures("workers")]


def items(user: User) -> list[Problem]:
    return overview_problems(user, Scope(user))


def of_kind(user: User, kind: ProblemKind) -> list[Problem]:
    return [item for item in items(user) if item.kind is kind]


@pytest.fixture
def shop(new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan) -> Database:
    """Return a database that has no problems."""
    made = new_database("shop")
    new_run(made)
    new_plan(made)
    NotificationTarget.objects.create(user=made.user, name="ops", proven_at=Now())
    return made


def test_overview_lists_no_problems_for_a_healthy_database(shop: Database) -> None:
    assert items(shop.user) == []


def test_overview_warns_without_a_tested_notification_channel_or_metrics_token(
    shop: Database, settings: Settings
) -> None:
    NotificationTarget.objects.update(proven_at=None)
    (item,) = items(shop.user)
    assert (item.kind, item.name) == (problem_kinds.NO_NOTIFICATIONS, "Nobody")
    settings.METRICS_TOKEN = "somebody watches"
    assert items(shop.user) == []


def test_overview_reports_a_notification_channel_whose_delivery_failed(shop: Database) -> None:
    target = NotificationTarget.objects.get()
    of = {"target": target, "event": target.pk, "thread": target.pk, "kind": "failed", "at": Now()}
    Notification.objects.create(**of, facts={}, error="no such host")
    (item,) = items(shop.user)
    assert (item.kind, item.name, item.detail) == (problem_kinds.NOTIFICATION_FAILED, "ops", "no such host")


def test_overview_reports_that_no_worker_is_running(shop: Database) -> None:
    last = ago(hours=3)
    WorkerProcess.objects.update(heartbeat_at=last)
    (item,) = items(shop.user)
    assert item.kind is problem_kinds.NO_WORKERS
    assert item.since == last
    assert "runworker" in item.advice


def test_overview_reports_a_queue_without_a_worker(shop: Database) -> None:
    WorkerProcess.objects.filter(role="restore").update(stopping=True)
    (item,) = items(shop.user)
    assert (item.kind, item.name) == (problem_kinds.QUEUE_WITHOUT_WORKER, "The restore queue")


def test_overview_reports_a_missing_maintenance_process(shop: Database) -> None:
    WorkerProcess.objects.filter(role="upkeep").delete()
    (item,) = items(shop.user)
    assert (item.kind, item.name, item.since) == (
        problem_kinds.NO_UPKEEP,
        "Maintenance (upkeep)",
        None,
    )


@pytest.mark.parametrize(
    ("result", "told"),
    [
        ({"put": "disk full", "get": None}, "disk full"),
        ({"put": None, "get": None, "list": "no such bucket"}, "no such bucket"),
        ({"put": None, "get": None, "list": None, "delete": None}, ""),
        (None, ""),
        ("nonsense", ""),
    ],
)
def test_overview_shows_a_failed_default_storage_test_with_details_for_superusers(
    shop: Database, superuser: User, result: Any, told: str
) -> None:
    store = default_storage()
    Storage.objects.filter(pk=store.pk).update(test_result=result, tested_at=ago(hours=2))
    assert {item.detail for item in of_kind(shop.user, problem_kinds.STORAGE_TEST_FAILED)} <= {""}, (
        "of the instance"
    )
    found = of_kind(superuser, problem_kinds.STORAGE_TEST_FAILED)
    assert [item.detail for item in found] == ([told] if told else [])
    if found:
        assert found[0].label == f"{store.name} (the default storage)"
        assert found[0].url.endswith(f"/admin/jobs/storage/{store.pk}/change/")


def test_overview_reports_a_failed_storage_scan_until_a_later_test_passes(
    superuser: User, away: Storage
) -> None:
    columns = {"swept": {"error": "connection refused"}, "swept_at": ago(hours=25)}
    Storage.objects.filter(pk=away.pk).update(**columns)
    found = of_kind(superuser, problem_kinds.SWEEP_FAILED)
    assert [item.detail for item in found] == ["connection refused"]
    assert found[0].since
    assert abs(found[0].since - ago(hours=2)) < timedelta(minutes=1)
    Storage.objects.filter(pk=away.pk).update(test_result={"put": None}, tested_at=ago(hours=1))
    assert of_kind(superuser, problem_kinds.SWEEP_FAILED) == []


def test_overview_reports_local_backups_on_a_host_without_a_worker_for_a_day(
    shop: Database, new_run: MakeRun, superuser: User
) -> None:
    folder = Storage.objects.create(name="its folder", kind="folder", folder="/b", home="alpha 1f")
    Storage.objects.filter(pk=folder.pk).update(seen_at=ago(hours=25))
    assert of_kind(superuser, problem_kinds.HOST_UNSEEN) == [], "it stores no backup"
    add_backup_copy(new_run(shop), folder)
    (found,) = of_kind(superuser, problem_kinds.HOST_UNSEEN)
    assert "the host alpha, where no worker has run for over a day" in found.detail
    Storage.objects.filter(pk=folder.pk).update(seen_at=ago(hours=23))
    assert of_kind(superuser, problem_kinds.HOST_UNSEEN) == []


def test_overview_reports_client_tools_older_than_the_server_after_a_failed_backup(
    shop: Database, new_run: MakeRun
) -> None:
    Database.objects.update(facts={"version_num": 180001})
    assert of_kind(shop.user, problem_kinds.CLIENT_TOOLS_TOO_OLD) == [], "the first backup installs them"
    new_run(shop, "failed", at=ago(hours=1))
    for number, told in ((180001, 1), (170009, 0), (None, 0), ("18", 0)):
        Database.objects.update(facts={"version_num": number})
        assert len(of_kind(shop.user, problem_kinds.CLIENT_TOOLS_TOO_OLD)) == told, number
    Database.objects.update(facts={"version_num": 180001})
    (item,) = of_kind(shop.user, problem_kinds.CLIENT_TOOLS_TOO_OLD)
    assert "pgtools install 18" in item.advice
    WorkerProcess.objects.filter(role="backup").update(client_majors=[18])
    assert of_kind(shop.user, problem_kinds.CLIENT_TOOLS_TOO_OLD) == []
    WorkerProcess.objects.filter(role="backup").update(client_majors="nonsense")
    assert of_kind(shop.user, problem_kinds.CLIENT_TOOLS_TOO_OLD) == []


def test_overview_reports_overdue_and_broken_schedules_and_failed_retention(
    shop: Database, new_plan: MakePlan
) -> None:
    late = new_plan(shop, name="late", next_run_at=ago(hours=1))
    new_plan(shop, name="stuck", broken="no such zone")
    new_plan(shop, name="off", broken="no matter", enabled=False)
    new_plan(shop, name="full", retention_error="locked until 2027")
    found = {item.name: item for item in items(shop.user)}
    assert set(found) == {"late", "stuck", "full"}
    assert (found["late"].kind, found["late"].since) == (problem_kinds.SCHEDULE_OVERDUE, late.next_run_at)
    assert (found["stuck"].kind, found["stuck"].detail) == (problem_kinds.SCHEDULE_BROKEN, "no such zone")
    assert (found["full"].kind, found["full"].kind.level) == (problem_kinds.RETENTION_FAILED, Severity.WARN)


def test_overview_reports_a_failed_scheduled_backup_once_for_database_or_schedule(
    shop: Database, new_plan: MakePlan, new_run: MakeRun
) -> None:
    plan = new_plan(shop, name="hourly")
    run = new_run(shop, "failed", at=ago(hours=1), schedule_id=plan.pk, error="disk full")
    (item,) = items(shop.user)
    assert (item.kind, item.name, item.detail) == (problem_kinds.BACKUP_FAILED, "shop", "disk full")
    assert item.url.endswith(f"/admin/jobs/backupjob/{run.pk}/change/")
    new_run(shop, at=ago(minutes=1))  # A manual backup, so the schedule is still failing.
    (item,) = items(shop.user)
    assert (item.kind, item.name, item.detail) == (
        problem_kinds.SCHEDULE_FAILING,
        "hourly",
        "Its last run failed.",
    )


def test_overview_reports_a_failed_copy_to_an_additional_storage(
    shop: Database, new_plan: MakePlan, new_run: MakeRun, away: Storage
) -> None:
    plan = new_plan(shop, name="double")
    run = new_run(shop, schedule_id=plan.pk)
    add_backup_copy(
        run, Storage.objects.create(name="third", endpoint="https://third.example.test"), "failed"
    )
    BackupCopy.objects.filter(state="failed").update(error="connection refused")
    (item,) = items(shop.user)
    assert (item.kind, item.name, item.detail) == (
        problem_kinds.COPIES_LAGGING,
        "double",
        "1 copy is affected.",
    )


def test_overview_reports_a_database_without_a_successful_backup(
    shop: Database, new_database: MakeDatabase
) -> None:
    other = new_database("other")
    (item,) = items(shop.user)
    assert (item.kind, item.name) == (problem_kinds.NO_GOOD_BACKUP, "other")
    assert item.fix_url == f"/admin/jobs/database/{other.pk}/backup/"


def test_overview_notes_databases_without_an_enabled_schedule(
    shop: Database, new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan
) -> None:
    other, third = new_database("other"), new_database("third")
    for one in (other, third):
        new_run(one)
    new_plan(third, enabled=False)
    first, second = items(shop.user)
    assert (first.kind, first.kind.level, first.name) == (problem_kinds.NOT_SCHEDULED, Severity.NOTE, "other")
    assert first.fix_url == f"/admin/schedules/schedule/add/?database={other.pk}"
    assert (second.name, second.detail, second.fix_url) == ("third", "Its schedule is disabled.", "")


def test_overview_reports_vanished_databases_and_errors_from_auto_discovery(shop: Database) -> None:
    seen = {"vanished": [["crm here", "crm"], "odd"], "problems": ["login refused"]}
    Database.objects.update(watch=True, watched=seen, watched_at=timezone.now())
    vanished, unwatched = items(shop.user)
    assert (vanished.kind, vanished.detail) == (
        problem_kinds.DATABASES_VANISHED,
        "2 no longer found on the server: crm here, odd.",
    )
    assert (unwatched.kind, unwatched.detail) == (problem_kinds.DISCOVERY_FAILED, "login refused")
    shapes: tuple[Any, ...] = ("x", [], {"vanished": 7, "problems": {"a": 1}})
    for shape in shapes:
        Database.objects.update(watched=shape)
        assert items(shop.user) == []
    Database.objects.update(watch=False, watched=seen)
    assert items(shop.user) == []


def test_overview_reports_a_backup_without_an_off_site_copy(
    shop: Database, new_run: MakeRun, tmp_path: Any
) -> None:
    run = new_run(shop, at=ago(minutes=1))
    run.copies.update(storage=default_storage())
    (item,) = items(shop.user)
    assert (item.kind, item.name) == (problem_kinds.NO_OFFSITE_COPY, "shop")
    assert "only on the pgbr host" in item.detail


def test_two_databases_share_one_off_site_warning_that_says_each_thing_once(
    shop: Database, client: Client, new_database: MakeDatabase, new_run: MakeRun
) -> None:
    new_run(new_database("crm"))
    BackupCopy.objects.update(storage=default_storage())
    page = client.get("/admin/").text
    assert "2 databases have no off-site copy" in page
    assert [page.count(words) for words in ("off-site", "on the pgbr host", "Add a remote")] == [1, 1, 1]


def test_headline_is_not_green_while_a_problem_is_listed_below(shop: Database, client: Client) -> None:
    assert "summary-icon good" in client.get("/admin/").text
    WorkerProcess.objects.all().delete()
    page = client.get("/admin/").text
    assert "summary-icon good" not in page
    assert page.index("View 1 problem<") < page.index('id="databases"') < page.index("No worker is running")


def test_only_a_superuser_sees_other_users_problems_on_the_overview(
    shop: Database, other_user: User, superuser: User, new_plan: MakePlan
) -> None:
    new_plan(shop, name="stuck", broken="no such zone")
    assert items(other_user) == []
    item, own = items(superuser)
    assert item.owner == shop.user.username
    assert own.kind is problem_kinds.NO_SELF_BACKUP


def test_problem_groups_are_sorted_by_severity_and_collapsed_when_repeated() -> None:
    found = [
        Problem(problem_kinds.NOT_SCHEDULED, "a", "/"),
        Problem(problem_kinds.NO_GOOD_BACKUP, "b", "/"),
        *(Problem(problem_kinds.SCHEDULE_BROKEN, f"c{number}", "/", detail="same") for number in range(25)),
        Problem(problem_kinds.NO_OFFSITE_COPY, "d", "/"),
    ]
    first, *others = group_by_kind(found)
    assert [group.kind for group in others] == [
        problem_kinds.NO_GOOD_BACKUP,
        problem_kinds.NO_OFFSITE_COPY,
        problem_kinds.NOT_SCHEDULED,
    ]
    assert (first.collapsed, len(first.listed), first.unlisted, first.common_detail) == (True, 20, 5, "same")
    assert not others[0].collapsed
    assert AttentionGroup(problem_kinds.NO_GOOD_BACKUP, found[:1]).collapsed is False
    assert AttentionGroup(problem_kinds.NO_GOOD_BACKUP, found[:2]).collapsed is True


def test_overview_summarizes_many_problems_of_one_kind_in_one_line(
    shop: Database, client: Client, new_database: MakeDatabase
) -> None:
    assert "No problems" in client.get("/admin/").content.decode()
    for number in range(5):
        new_database(f"empty {number}")
    page = client.get("/admin/").content.decode()
    assert "5 databases have no successful dump" in page
    assert "5 of 6 databases need attention." in page


HOSTILE = "<script>alert(1)</script>\"'"


def test_overview_escapes_html_in_names_and_error_messages(
    user: User, new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan, superuser: User
) -> None:
    User.objects.filter(pk=user.pk).update(username=f"{HOSTILE}"[:150])
    bad = new_database(HOSTILE)
    new_run(bad, "failed", error=HOSTILE)
    new_run(new_database(f"{HOSTILE} 2")).copies.update(storage=default_storage())
    new_plan(bad, name=HOSTILE, broken=HOSTILE, retention_error=HOSTILE)
    store = Storage.objects.create(user=user, name=HOSTILE, test_result={"put": HOSTILE})
    Database.objects.filter(pk=bad.pk).update(
        watch=True, watched={"vanished": [HOSTILE], "problems": [HOSTILE]}
    )
    for viewer in (User.objects.get(pk=user.pk), superuser):
        page = browser(viewer).get(f"/admin/?q={HOSTILE}").content.decode()
        assert str(store.pk) in page
        assert "&lt;script&gt;alert(1)" in page
        assert "<script>alert" not in page
        assert HOSTILE not in page
