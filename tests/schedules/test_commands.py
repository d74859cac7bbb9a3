"""add_schedule, list_schedules and run_schedule."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext

from jobs.catalog.storages import default_storage
from jobs.databases import registration
from jobs.models import BackupJob, Database, QueuedJob, Storage
from schedules import cron, listing, services
from schedules.cron.describe import describe_cron
from schedules.health import ScheduleHealth
from schedules.models import PingKind, Schedule
from schedules.retention import Policy
from schedules.services import Plan, Target
from schedules.tick import tick
from tests.conftest import StartWorker
from tests.dashboard.management.conftest import Call, call, manage, shop, url
from tests.schedules.conftest import NIGHTLY, PUBLIC_KEY, ago, clock

__all__ = ["call", "manage", "shop", "url"]

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

NOON = datetime(2026, 6, 1, 12, tzinfo=UTC)
AT_NIGHT = describe_cron("30 2 * * *")
ADD = ("add_schedule", "nightly", "--database", "shop", "--cron", "30 2 * * *")


FLAGS = ("--encrypt-to", "--keep-tested", *(f"--health-check-{kind}" for kind in PingKind))


def test_add_schedule_stores_the_key_and_the_health_check_urls(call: Call, shop: str) -> None:
    encrypt, keep, *checks = FLAGS
    urls = [f"https://monitor.test/{kind}" for kind in PingKind]

    said = call(*ADD, encrypt, PUBLIC_KEY, keep, *map("=".join, zip(checks, urls, strict=True)))

    assert said.code == 0, said
    made = Schedule.objects.get()
    assert (made.seal_to, made.keep_proven) == (PUBLIC_KEY, True)
    assert [made.ping_start_url, made.ping_success_url, made.ping_failure_url] == urls


def test_add_schedule_stores_every_option(call: Call, shop: str, superuser: User) -> None:
    bucket = Storage.objects.create(user=superuser, name="bucket", bucket="b")

    said = call(
        *ADD, "--timezone", "Europe/Berlin", "--storage", "bucket", "--storage", default_storage().name,
        "--skip-missed", "--skip-overlap", "--disabled", "--keep-last=1", "--keep-days=2", "--keep-hourly=3",
        "--keep-daily=4", "--keep-weekly=5", "--keep-monthly=6", "--keep-yearly=7", "--keep-bytes=50GB",
        "--rerun-failed=3", "--keep-failed=0", "--health-check-start=https://a.example/",
        "--health-check-success=https://b.example/", "--health-check-failure=https://c.example/",
        "--format=directory", "--jobs=2", "--encrypt-to", PUBLIC_KEY,
    )  # fmt: skip

    assert said.code == 0, said
    schedule = Schedule.objects.get()
    assert services.plan_of(schedule) == Plan(
        name="nightly", cron_expression="30 2 * * *", timezone="Europe/Berlin", enabled=False,
        flags={"format": "directory", "jobs": 2}, skip_missed=True, overlap="skip",
        policy=Policy(1, 2, 3, 4, 5, 6, 7, 50 * 10**9), keep_failed=0, seal_to=PUBLIC_KEY,
        storages=(Target(bucket), Target(default_storage())), ping_start_url="https://a.example/",
        ping_success_url="https://b.example/", ping_failure_url="https://c.example/", rerun_failed=3,
        drill_days=None, give_way=True,
    )  # fmt: skip
    assert (schedule.user, schedule.database.name) == (superuser, "shop")


def test_add_schedule_with_only_required_options_uses_defaults_and_prints_next_run(
    call: Call, shop: str
) -> None:
    said = call(*ADD)

    schedule = Schedule.objects.get()
    assert services.plan_of(schedule) == Plan("nightly", "30 2 * * *", drill_days=7, give_way=True)
    assert said.out.splitlines() == [
        f"nightly: backs up shop. {AT_NIGHT} (UTC)",
        f"  next run: {schedule.next_run_at:%Y-%m-%d %H:%M:%S}Z",
    ]


def test_add_schedule_json_prints_one_object_with_the_schedule_and_its_next_run(
    call: Call, shop: str
) -> None:
    said = call(*ADD, "--keep-last=7", "--json")

    (told,) = said.objects
    schedule = Schedule.objects.get()
    assert schedule.next_run_at is not None
    assert told["id"] == str(schedule.id)
    assert (told["name"], told["database"], told["keep"]) == ("nightly", "shop", {"last": 7})
    assert told["next_run_at"] == schedule.next_run_at.isoformat()
    assert (told["state"], told["last_success"], told["broken"]) == ("no backup yet", None, None)


def test_add_schedule_warns_when_day_of_month_and_day_of_week_are_both_set(call: Call, shop: str) -> None:
    said = call("add_schedule", "odd", "--database", "shop", "--cron", "0 3 1 * mon", "--json")

    assert "warning: Day of month and day of week are both set" in said.err
    assert len(said.objects) == 1


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--database", "nosuch"], "There is no database named 'nosuch'. Available: shop"),
        (["--cron", "0 3 * *"], "five fields"),
        (["--cron", "0 0 31 2 *"], "31"),
        (["--timezone", "Mars/Phobos"], "Mars/Phobos"),
        (["--storage", "attic"], "There is no storage named 'attic'"),
        (["--if-exists"], "`--if-exists` requires `--clean`"),
        (["--keep-failed=-1"], "--keep-failed: The value must be greater than or equal to 0"),
        (["--health-check-success=https://me:pw@host/"], "must not contain a user or password"),
        (["--user", "nobody"], "no user named 'nobody'"),
        (["--keep-last=0"], "must be 1 or more"),
        (["--keep-bytes=0"], "must be 1 or more"),
        (["--keep-bytes=fifty"], "such as 50 GB"),
    ],
)
def test_add_schedule_rejects_invalid_options_with_the_reason_and_creates_nothing(
    call: Call, shop: str, arguments: list[str], expected: str
) -> None:
    said = call(*ADD, *arguments)

    assert expected in said.err
    assert said.out == ""
    assert said.code != 0
    assert not Schedule.objects.exists()
    if "1 or more" not in expected and "50 GB" not in expected:
        assert said.code == 2


def test_add_schedule_rejects_a_duplicate_name(call: Call, shop: str) -> None:
    call(*ADD)

    said = call(*ADD)

    assert (said.code, Schedule.objects.count()) == (2, 1)
    assert "'nightly' already exists" in said.err


# list_schedules ---------------------------------------------------------------------------------


@pytest.fixture
def several(database: Database, user: User) -> list[Schedule]:
    return [
        services.create(database, replace(NIGHTLY, name=name, enabled=name != "off"), by=user)
        for name in ("broken", "failing", "fine", "off")
    ]


def test_list_schedules_shows_the_health_timing_and_next_run_of_each_schedule(
    call: Call, several: list[Schedule], user: User
) -> None:
    broken, failing, fine, _ = several
    Schedule.objects.filter(id=broken.id).update(cron_expression="nonsense", next_run_at=ago(minutes=9))
    tick()
    for schedule, status in ((failing, "failed"), (fine, "completed")):
        BackupJob.objects.create(
            user=user, database_name="shop", status=status, schedule_id=schedule.id, storage_key="k", size=1,
            sha256="0", completed_at=clock() - timedelta(hours=1),
        )  # fmt: skip

    said = call("list_schedules", "--user", "ada")

    lines = said.out.splitlines()
    assert [lines[n].split()[0] for n in (0, 1, 3, 4, 5)] == ["NAME", "broken", "failing", "fine", "off"]
    assert [lines[n].split()[-1] for n in (1, 3, 4, 5)] == ["overdue", "failed", "healthy", "disabled"]
    assert lines[1].endswith("broken, overdue")
    assert "fields" in lines[2]
    assert f"{AT_NIGHT} (Europe/Berlin)" in lines[4]
    assert f"{cron.next_run('30 2 * * *', 'Europe/Berlin', clock()):%Y-%m-%d %H:%M}" in lines[4]


@pytest.mark.parametrize(
    ("columns", "words"),
    [
        ({"failures": 2, "copies_lagging": 1}, "failing: 2 times, 1 copy lagging"),
        ({"copies_lagging": 3}, "3 copies lagging"),
        ({"running": True}, "running"),
        ({"last_success": NOON}, "healthy"),
        ({}, "no backup yet"),
    ],
)
def test_schedule_health_is_summarized_as_a_short_status_text(columns: dict[str, Any], words: str) -> None:
    found = ScheduleHealth(None, None, 0, "", None, False, False, 0, None)

    assert listing.describe_health(Schedule(), replace(found, **columns)) == words


def test_schedule_health_text_reports_failing_retention() -> None:
    found = ScheduleHealth(NOON, None, 0, "", None, False, False, 0, None)

    assert (
        listing.describe_health(Schedule(retention_error="The store refuses."), found) == "retention failing"
    )


def test_list_schedules_json_prints_one_object_per_line(call: Call, several: list[Schedule]) -> None:
    told = call("list_schedules", "--user", "ada", "--json").objects

    assert [each["name"] for each in told] == ["broken", "failing", "fine", "off"]
    assert {each["words"] for each in told} == {f"{AT_NIGHT} (Europe/Berlin)"}


def test_list_schedules_runs_few_queries_for_several_schedules(call: Call, several: list[Schedule]) -> None:
    with CaptureQueriesContext(connection) as queries:
        call("list_schedules", "--user", "ada", "--json")

    assert len(queries) <= 5


def test_list_schedules_omits_other_users_schedules(
    call: Call, several: list[Schedule], other_user: User
) -> None:
    assert call("list_schedules", "--user", "eve").out.startswith("No schedules yet")


# run_schedule -----------------------------------------------------------------------------------


def test_run_schedule_queues_a_backup_immediately(call: Call, several: list[Schedule]) -> None:
    said = call("run_schedule", "fine", "--user", "ada", "--json")

    (told,) = said.objects
    job = QueuedJob.objects.get()
    assert (told["id"], told["status"], told["database"]) == (str(job.id), "pending", "shop")
    assert (job.schedule_id, job.slot) == (several[2].id, None)


def test_run_schedule_rejects_an_unknown_name_and_lists_the_available_ones(
    call: Call, several: list[Schedule]
) -> None:
    said = call("run_schedule", "fin", "--user", "ada")

    assert said.code == 2
    assert "'fin' does not exist. Available schedules: broken, failing, fine, off" in said.err
    assert not QueuedJob.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_run_schedule_wait_completes_a_backup_and_the_schedule_is_listed_healthy(
    manage: Call, start_worker: StartWorker, superuser: User, url: str
) -> None:
    registration.register(superuser, "shop", url, by=superuser)
    assert manage(*ADD).code == 0
    start_worker("--queue", "backup")

    said = manage("run_schedule", "nightly", "--wait", "--json")

    assert said.code == 0, said
    (told,) = said.objects
    assert (told["status"], told["database"]) == ("completed", "shop")
    (listed,) = manage("list_schedules", "--json").objects
    assert (listed["state"], listed["last_success_id"]) == ("healthy", told["id"])


def test_add_schedule_normalizes_a_pasted_cron_expression_and_time_zone(call: Call, shop: str) -> None:
    said = call(*ADD[:-1], "CRON_TZ=etc/gmt+2 0 3 ? * Monday")

    assert (said.code, "is UTC-2" in said.err) == (0, True)
    assert Schedule.objects.values_list("cron_expression", "timezone").get() == ("0 3 * * mon", "Etc/GMT+2")
