"""Storages and retention in the schedule form, and the retention preview."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from dashboard.pages.schedules import retention
from jobs.models import BackupCopy, BackupJob
from jobs.models.history import DrillOutcome
from pgbr.util.text import parse_bytes
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Target, plan_of
from tests.dashboard.pages.conftest import Belongings, stored_backup
from tests.dashboard.pages.schedules.conftest import ADD, LIST, form_of, planned, step_of
from tests.dashboard.pages.schedules.forms import storage_of

pytestmark = pytest.mark.slow

PREVIEW = f"{LIST}preview/"


def history(schedule: Schedule, owned: Belongings, count: int) -> list[BackupJob]:
    """One backup a day, the newest first."""
    now = timezone.now()
    return [
        stored_backup(
            schedule.database, owned.storage, schedule_id=schedule.pk, slot=now - timedelta(days=age)
        )
        for age in range(count)
    ]


def rows(ada: Belongings, url: str, pressed: str, **changed: Any) -> list[str | None]:
    """Press a button in the form and return the storages that are then selected."""
    response = ada.client.post(url, form_of(ada, url).sent(pressed, **changed))
    assert response.status_code == 200
    return [form["storage"].value() for form in response.context["parts"].rows]


def test_schedule_form_buttons_add_move_and_remove_storage_rows_without_saving(ada: Belongings) -> None:
    near, far = storage_of(ada, "near"), storage_of(ada, "far")
    made = planned(ada, storages=[Target(near), Target(far, Policy(keep_last=2))])
    url = step_of(made, "edit")
    assert rows(ada, url, "row:add") == [str(near.pk), str(far.pk), None]
    assert rows(ada, url, "row:remove:0") == [str(far.pk)]
    assert rows(ada, url, "row:up:1") == [str(far.pk), str(near.pk)]
    for nonsense in (
        "row:up:0",
        "row:up:9",
        "row:remove:x9",
        "row:remove:²",
        "row:what",
        f"row:up:{10**4000}9{10**999}",
    ):
        assert len(rows(ada, url, nonsense)) in (1, 2), nonsense
    moved = ada.client.post(url, form_of(ada, url).sent("row:up:1"))
    assert moved.context["parts"].rows[0]["keep_last"].value() == "2", "rules move with their storage"
    assert [target.storage for target in plan_of(made).storages] == [near, far], "nothing is saved yet"


def test_schedule_form_saves_storages_in_order_with_per_storage_retention(ada: Belongings) -> None:
    near, far = storage_of(ada, "near"), storage_of(ada, "far")
    first = form_of(ada, f"{ADD}?database={ada.database.pk}")
    text = ada.client.post(ADD, first.sent("row:add", name="mine")).content.decode()
    form = type(first)(text)
    sent = form.sent(storages__0__storage=str(far.pk), storages__1__storage=str(near.pk))
    ada.client.post(ADD, sent | {"storages-1-keep_monthly": "12", "storages-1-keep_size": "1.5"})
    plan = plan_of(Schedule.objects.get())
    assert list(plan.storages) == [
        Target(far),
        Target(near, Policy(keep_monthly=12, keep_bytes=1_500_000_000)),
    ]


@pytest.mark.parametrize(
    ("chosen", "reason"), [(["a", "a"], "is already selected"), (["", "a"], "Select a primary storage")]
)
def test_schedule_form_rejects_a_duplicate_storage_or_a_missing_primary_storage(
    ada: Belongings, chosen: list[str], reason: str
) -> None:
    a = storage_of(ada, "a")
    url = step_of(planned(ada, storages=[Target(ada.storage), Target(a)]), "edit")
    given = [str(a.pk) if name else "" for name in chosen]
    response = ada.client.post(
        url, form_of(ada, url).sent(storages__0__storage=given[0], storages__1__storage=given[1])
    )
    assert response.status_code == 400
    assert reason in response.content.decode()


@pytest.mark.parametrize("with_script", [True, False])
def test_retention_preview_shows_which_copies_would_expire_and_why_others_are_kept(
    ada: Belongings, with_script: bool, settings: Any
) -> None:
    made = planned(ada, policy=Policy(keep_last=4))
    backups = history(made, ada, 5)
    BackupJob.objects.filter(pk=backups[3].pk).update(pinned=True)
    url = step_of(made, "edit")
    form = form_of(ada, url)

    def preview(**changed: Any) -> str:
        sent = form.sent("" if with_script else "preview", **changed)
        response = ada.client.post(PREVIEW if with_script else url, sent)
        assert response.status_code == 200
        return response.content.decode()

    text = preview()
    assert "1 copy would be deleted immediately" in text
    assert "would expire" not in text
    text = preview(keep_last="1")
    assert "2 copies would expire" in text
    assert "from the trash for 7 days" in text
    assert "1 copy would be deleted immediately" in text
    assert "2 copies would be kept" in text
    assert "pinned" in text
    settings.TRASH_DAYS = 0
    assert "The trash is disabled, so expired copies are deleted immediately." in preview(keep_last="1")
    assert "Nothing would be deleted now." in preview(keep_last=None)
    assert BackupCopy.objects.filter(delete_after=None, state="good").count() == 6, "it only looks"


def test_retention_preview_counts_days_in_the_time_zone_entered_in_the_form(ada: Belongings) -> None:
    made = planned(ada, timezone="Europe/Berlin", policy=Policy(keep_daily=2))
    for backup, hour in zip(history(made, ada, 2), (23, 22), strict=True):
        BackupJob.objects.filter(pk=backup.pk).update(slot=f"2026-01-10T{hour}:30Z")
    form = form_of(ada, step_of(made, "edit"))

    def preview(zone: str) -> str:
        return ada.client.post(PREVIEW, form.sent("", timezone=zone)).content.decode()

    assert "Nothing would be deleted now." in preview("Europe/Berlin")
    assert "1 copy would expire" in preview("utc")
    assert "Nothing would be deleted now." in preview("Nowhere/At_All")


def test_retention_preview_reports_invalid_retention_values(ada: Belongings, nightly: Schedule) -> None:
    form = form_of(ada, step_of(nightly, "edit"))
    wrong = {"keep_preset": "custom", "keep_daily": "-1", "storages__0__keep_last": "x"}
    text = ada.client.post(PREVIEW, form.sent(**wrong)).content.decode()
    assert "Daily: " in text
    assert "Storage 1, Keep last N: " in text
    response = ada.client.post(step_of(nightly, "edit"), form.sent("preview", **wrong))
    assert response.status_code == 400


def test_retention_preview_handles_a_new_schedule_and_an_invalid_time_zone(
    ada: Belongings, nightly: Schedule
) -> None:
    assert (
        "Nothing would be deleted now." in ada.client.post(PREVIEW, form_of(ada, ADD).sent()).content.decode()
    )
    Schedule.objects.update(timezone="Nowhere/Gone")
    form = form_of(ada, step_of(nightly, "edit"))
    assert "not a known time zone" in ada.client.post(PREVIEW, form.sent()).content.decode()


def test_saving_a_stricter_retention_policy_moves_expired_copies_to_the_trash(ada: Belongings) -> None:
    made = planned(ada)
    history(made, ada, 3)
    url = step_of(made, "edit")
    ada.client.post(url, form_of(ada, url).sent(keep_preset="custom", keep_last="1"))
    assert BackupCopy.objects.filter(delete_after__isnull=False).count() == 2
    text = ada.client.get(step_of(made)).content.decode()
    assert "In the trash after a retention change" in text
    assert "in 7 days" in text


@pytest.mark.parametrize("count", [1, 999, 1_000_000_000, 1_234_567_891, 5 * 10**13, 2**63 - 1])
def test_the_forms_size_limit_parses_back_to_the_same_byte_count(count: int) -> None:
    assert parse_bytes(retention.initial_from_policy(Policy(keep_bytes=count))["keep_size"]) == count


@pytest.mark.parametrize("typed", ["10 GB", "10 GiB", "1.5 TB", "1.1 GiB", "500 MiB", "5000 MiB", "1125 MB"])
def test_a_size_limit_is_shown_as_it_was_typed(typed: str) -> None:
    policy = Policy(keep_bytes=parse_bytes(typed))
    assert retention.initial_from_policy(policy)["keep_size"] == typed
    assert retention.describe_policy(policy).endswith(f"at most {typed}")


def test_retention_policy_is_described_in_plain_english() -> None:
    assert retention.describe_policy(Policy()) == "all backups"
    assert retention.describe_policy(Policy(keep_days=1, keep_daily=7)) == "the last 24 hours, 7 daily"
    full = Policy(keep_last=3, keep_days=2, keep_daily=7, keep_yearly=1, keep_bytes=5 * 10**10)
    assert retention.describe_policy(full) == "last 3, the last 2 days, 7 daily, 1 yearly, at most 50 GB"


def previewed_and_saved(ada: Belongings, schedule: Schedule, **changed: Any) -> Any:
    """Return the form's preview, after checking that Save moves exactly its `later` copies to the trash."""
    url = step_of(schedule, "edit")
    form = form_of(ada, url)
    outside_trash = BackupJob.objects.filter(schedule_id=schedule.pk, copies__delete_after=None)
    before = set(outside_trash.all())
    preview = ada.client.post(PREVIEW, form.sent(**changed)).context["preview"]
    assert ada.client.post(url, form.sent(**changed)).status_code == 302
    after = set(outside_trash.all())
    assert {each.backup for each in preview.later} == before - after
    assert {each.backup for each in preview.kept} == after
    return preview


def test_retention_preview_counts_the_copies_that_save_takes_out_of_the_trash(ada: Belongings) -> None:
    made = planned(ada, policy=Policy(keep_last=1, keep_yearly=2))
    _, yesterday, old = history(made, ada, 3)
    BackupJob.objects.filter(pk=old.pk).update(slot=timezone.now() - timedelta(days=400))
    yesterday.copies.update(delete_after=timezone.now() + timedelta(days=7))
    preview = previewed_and_saved(ada, made, keep_preset="custom", keep_last="2", keep_yearly=None)
    assert [each.backup for each in preview.later] == [old]


def test_retention_preview_follows_the_box_for_the_last_tested_backup(ada: Belongings) -> None:
    made = planned(ada, policy=Policy(keep_last=1))
    _, tested = history(made, ada, 2)
    BackupJob.objects.filter(pk=tested.pk).update(proof=DrillOutcome.PASSED)
    preview = previewed_and_saved(ada, made, keep_proven=None)
    assert [each.backup for each in preview.later] == [tested]


def test_retention_preview_does_not_keep_a_locked_copy_that_save_moves_to_the_trash(ada: Belongings) -> None:
    made = planned(ada, policy=Policy(keep_last=2))
    _, locked = history(made, ada, 2)
    locked.copies.update(locked_until=timezone.now() + timedelta(days=1))
    preview = previewed_and_saved(ada, made, keep_last="1")
    assert [each.backup for each in preview.later] == [locked]
