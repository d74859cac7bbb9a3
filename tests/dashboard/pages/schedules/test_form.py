from __future__ import annotations

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.utils import timezone

from jobs.models import ActivityEvent, Database, QueuedJob
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Plan, Target, plan_of
from schedules.tick import tick
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.schedules.conftest import ADD, form_of, planned, step_of
from tests.dashboard.pages.schedules.forms import new, only, storage_of
from tests.schedules.conftest import fresh

pytestmark = pytest.mark.slow


FULL: dict[str, Any] = {
    "cron_expression": "@daily",
    "timezone": "Australia/Lord_Howe",
    "flags": {"format": "directory", "jobs": 3, "exclude_tables": ["public.logs", "audit.*"], "clean": False},
    "skip_missed": True,
    "overlap": "skip",
    "rerun_failed": 2,
    "policy": Policy(keep_last=3, keep_daily=7, keep_yearly=1, keep_bytes=1_234_567_891),
    "keep_failed": 0,
    "ping_start_url": "https://monitor.test/a",
    "ping_success_url": "https://monitor.test/b",
    "ping_failure_url": "https://monitor.test/c",
}


def test_schedule_form_defaults_to_daily_in_utc(ada: Belongings) -> None:
    form = form_of(ada, f"{ADD}?database={ada.database.pk}")
    response = ada.client.post(ADD, form.sent(name="mine"))
    made = only()
    assert response.headers["Location"] == step_of(made)
    assert (made.cron_expression, made.timezone, made.flags, made.enabled) == ("30 3 * * *", "UTC", {}, True)
    assert (made.user, made.database) == (ada.user, ada.database)
    assert made.next_run_at is not None
    assert ActivityEvent.objects.filter(action="add", object_id=str(made.pk)).exists()


@pytest.mark.parametrize(
    ("given", "expression"),
    [
        ({"preset": "hourly", "minute": "15"}, "15 * * * *"),
        ({"preset": "daily", "time": "23:05"}, "5 23 * * *"),
        ({"preset": "weekly", "time": "04:00", "weekdays": ["0", "3"]}, "0 4 * * 0,3"),
        ({"preset": "monthly", "time": "00:00", "day": "31"}, "0 0 31 * *"),
        ({"preset": "custom", "cron": " 0  */6 * jan-mar  mon "}, "0 */6 * jan-mar mon"),
        ({"preset": "custom", "cron": "@weekly"}, "@weekly"),
        ({"preset": "daily", "time": "01:00", "minute": "99", "day": "x", "cron": "x"}, "0 1 * * *"),
    ],
)
def test_schedule_form_saves_each_frequency_preset_as_a_cron_expression(
    ada: Belongings, given: dict[str, Any], expression: str
) -> None:
    ada.client.post(ADD, new(ada, timezone="europe/berlin", **given))
    assert (only().cron_expression, only().timezone) == (expression, "Europe/Berlin")
    again = form_of(ada, step_of(only(), "edit"))
    assert ada.client.post(step_of(only(), "edit"), again.sent()).status_code == 302
    assert only().cron_expression == expression, "opened and saved"


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"name": ""}, "required"),
        ({"name": "a\x07b"}, "printable"),
        ({"database": ""}, "Select the database"),
        ({"preset": "hourly", "minute": "60"}, "less than or equal to 59"),
        ({"preset": "weekly", "weekdays": None}, "This field is required"),
        ({"preset": "daily", "time": "25:00"}, "a time such as 03:30"),
        ({"preset": "custom", "cron": "* * * * * *"}, "Cron expression:"),
        ({"preset": "custom", "cron": "0 0 31 2 *"}, "Cron expression:"),
        ({"preset": "custom", "cron": ""}, "This field is required"),
        ({"preset": "never"}, "Select a valid choice"),
        ({"timezone": "Europe/Berlni"}, "did you mean Europe/Berlin"),
        ({"timezone": ""}, "required"),
        ({"format": "directory", "compress": "bzip2"}, "bzip2"),
        ({"data_only": "on", "schema_only": "on"}, "cannot be used together"),
        ({"keep_last": "0"}, "greater than or equal to 1"),
        ({"keep_size": "-1"}, "a size such as 50 GB"),
        ({"keep_size": "0"}, "greater than 0"),
        ({"keep_size": "10000 PB"}, "at most 9223 PB"),
        ({"keep_failed": "many"}, "whole number"),
        ({"ping_success_url": "ftp://monitor.test/x"}, "must look like https://"),
        ({"ping_start_url": "https://me:secret@monitor.test/x"}, "not contain a user or password"),
        ({"ping_failure_url": "http://169.254.169.254/"}, "metadata"),
        ({"storages__0__keep_daily": "7"}, "clear its per-storage retention"),
        ({"storages__TOTAL_FORMS": None}, "ManagementForm"),
    ],
)
def test_schedule_form_rejects_invalid_values_with_the_reason(
    ada: Belongings, changed: dict[str, Any], reason: str
) -> None:
    response = ada.client.post(ADD, new(ada, **changed))
    assert response.status_code == 400
    assert reason in response.content.decode().replace("&#x27;", "'")
    assert not Schedule.objects.exists()


def test_schedule_form_requires_a_name_that_is_unique_per_user(ada: Belongings, eve: Belongings) -> None:
    planned(ada, "mine")
    planned(eve, "theirs")
    response = ada.client.post(ADD, new(ada))
    assert "&#x27;mine&#x27; already exists" in response.content.decode()
    assert ada.client.post(ADD, new(ada, name="theirs")).status_code == 302


def test_saving_an_unedited_schedule_form_changes_nothing(ada: Belongings) -> None:
    """The time zone, options, storage order, retention and heartbeat URLs are all preserved."""
    near, far = storage_of(ada, "zz near"), storage_of(ada, "aa far")
    own = Policy(keep_last=2, keep_bytes=10**9)
    made = planned(ada, storages=[Target(near), Target(far, own)], **FULL)
    before, row = plan_of(made), Schedule.objects.values().get()
    url = step_of(made, "edit")
    assert ada.client.post(url, form_of(ada, url).sent()).headers["Location"] == step_of(made)
    assert plan_of(fresh(made)) == before
    assert Schedule.objects.values().get() == row
    assert ActivityEvent.objects.get(action="change").detail == {"changed": []}


def test_renaming_a_schedule_in_the_form_leaves_its_other_settings_unchanged(ada: Belongings) -> None:
    made = planned(ada, storages=[Target(ada.storage, Policy(keep_weekly=4))], **FULL)
    before, url = plan_of(made), step_of(made, "edit")
    ada.client.post(url, form_of(ada, url).sent(name="renamed"))
    assert plan_of(fresh(made)) == Plan(**vars(before) | {"name": "renamed"})


def test_saving_a_form_opened_before_a_scheduled_run_does_not_repeat_the_run(
    ada: Belongings, nightly: Schedule
) -> None:
    slot = timezone.now().replace(microsecond=0) - timedelta(minutes=1)
    Schedule.objects.filter(pk=nightly.pk).update(next_run_at=slot)
    url = step_of(nightly, "edit")
    opened = form_of(ada, url)
    assert tick() == 1
    following = fresh(nightly).next_run_at
    assert ada.client.post(url, opened.sent(name="renamed")).status_code == 302
    assert fresh(nightly).next_run_at == following
    assert tick() == 0
    assert QueuedJob.objects.filter(schedule_id=nightly.pk).count() == 1


def test_saving_a_stale_form_does_not_reenable_a_disabled_schedule(
    ada: Belongings, nightly: Schedule
) -> None:
    url = step_of(nightly, "edit")
    opened = form_of(ada, url)
    ada.client.post(step_of(nightly, "enable"), {"enabled": "no"})
    ada.client.post(url, opened.sent(name="renamed"))
    assert (fresh(nightly).name, fresh(nightly).enabled) == ("renamed", False)


def test_schedule_form_rejects_a_change_of_database(ada: Belongings, nightly: Schedule) -> None:
    other = Database.objects.create(user=ada.user, name="second", sealed_url="x")
    url = step_of(nightly, "edit")
    opened = form_of(ada, url)
    assert "database" not in opened.values
    response = ada.client.post(url, opened.sent(database=str(other.pk)))
    assert response.status_code == 400
    assert "database cannot be changed. Add a new" in response.content.decode()
    assert fresh(nightly).database_id == ada.database.pk


def test_form_prefilled_from_a_schedule_copies_its_settings_except_heartbeat_urls(ada: Belongings) -> None:
    made = planned(ada, storages=[Target(ada.storage, Policy(keep_weekly=4))], **FULL)
    other = Database.objects.create(user=ada.user, name="other", sealed_url=ada.database.sealed_url)
    opened = form_of(ada, f"{ADD}?like={made.pk}&database={other.pk}")
    ada.client.post(ADD, opened.sent(name="again"))
    again = Schedule.objects.get(name="again")
    assert again.database == other
    assert plan_of(again) == replace(
        plan_of(made), name="again", ping_start_url="", ping_success_url="", ping_failure_url=""
    )


def test_schedule_form_preselects_the_database_if_there_is_only_one(ada: Belongings) -> None:
    assert ada.client.get(ADD).context["parts"].name["database"].value() == ada.database.pk
    Database.objects.create(user=ada.user, name="other", sealed_url=ada.database.sealed_url)
    assert ada.client.get(ADD).context["parts"].name["database"].value() is None


def test_saving_a_schedule_reports_its_next_run_time(ada: Belongings) -> None:
    text = ada.client.post(ADD, new(ada, timezone="Asia/Tokyo"), follow=True).content.decode()
    assert re.search(r"mine was saved. Next run: \w{3} [\d-]+ 03:30 JST\.", text)


def test_schedule_created_disabled_has_no_next_run(ada: Belongings) -> None:
    assert "It is disabled." in ada.client.post(ADD, new(ada, enabled=None), follow=True).content.decode()
    assert (only().enabled, only().next_run_at) == (False, None)


def test_invalid_stored_cron_expression_can_be_fixed_in_the_schedule_form(
    ada: Belongings, nightly: Schedule
) -> None:
    Schedule.objects.update(cron_expression="61 2 * * *", timezone="Nowhere/Gone", broken="minute")
    url = step_of(nightly, "edit")
    assert ada.client.get(step_of(nightly)).status_code == 200
    assert ada.client.post(url, form_of(ada, url).sent()).status_code == 400
    ada.client.post(
        url, form_of(ada, url).sent(preset="custom", cron="1 2 * * *", timezone="UTC"), follow=True
    )
    assert (fresh(nightly).cron_expression, fresh(nightly).broken) == ("1 2 * * *", None)
    assert fresh(nightly).next_run_at > datetime.now(UTC)  # type: ignore[operator]


def test_invalid_heartbeat_url_is_reported_on_its_own_form_field(ada: Belongings) -> None:
    page = ada.client.post(ADD, new(ada, ping_failure_url="ftp://monitor.test/x"))
    pings = page.context["parts"].pings
    assert list(pings.errors) == ["ping_failure_url"]
    assert page.context["parts"].name.errors == {}


def test_retention_size_limit_is_entered_and_shown_with_units(ada: Belongings) -> None:
    ada.client.post(ADD, new(ada, keep_size="1.5 TB"))
    assert Schedule.objects.get().keep_bytes == 1_500_000_000_000
    page = ada.client.get(f"/admin/schedules/schedule/{Schedule.objects.get().pk}/edit/")
    assert page.context["parts"].retention["keep_size"].value() == "1.5 TB"


def test_schedule_form_for_a_database_prefills_a_unique_name_time_and_retention(ada: Belongings) -> None:
    for name in (f"nightly {ada.database.name}", f"nightly {ada.database.name}-2"):
        form = form_of(ada, f"{ADD}?database={ada.database.pk}")
        assert ada.client.post(ADD, form.sent()).status_code == 302
        made = Schedule.objects.get(name=name)
        assert Policy.of(made) == Policy(keep_days=1, keep_daily=7, keep_weekly=4, keep_monthly=6)
        assert (made.database, made.cron_expression) == (ada.database, "30 3 * * *")


def test_new_schedule_form_defaults_to_the_viewers_time_zone(ada: Belongings) -> None:
    ada.client.cookies["pgbr_zone"] = "Asia/Tokyo"
    assert form_of(ada, ADD).sent()["timezone"] == ["Asia/Tokyo"]


def test_retention_and_dump_presets_fill_their_own_form_fields_and_keep_the_others(ada: Belongings) -> None:
    page = ada.client.post(ADD, new(ada, step="keep:week", keep_daily="9", no_comments="on", keep_failed="3"))
    parts = page.context["parts"]
    assert (parts.retention["keep_last"].value(), parts.retention["keep_daily"].value()) == (7, None)
    assert parts.run_options["keep_failed"].value() == "3"
    assert parts.options["no_comments"].value()
    page = ada.client.post(ADD, new(ada, step="preset:sql", keep_daily="9"))
    assert page.context["parts"].options["format"].value() == "plain"
    assert page.context["parts"].retention["keep_daily"].value() == "9"
    assert not Schedule.objects.exists()
