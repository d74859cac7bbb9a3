"""The schedule form's retention presets and its Advanced section."""

from __future__ import annotations

from typing import Any

import pytest

from dashboard.pages.schedules.retention import PRESETS
from schedules import nightly
from schedules.retention import Policy
from schedules.spec import Target
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.forms import Form
from tests.dashboard.pages.schedules.conftest import ADD, form_of, planned, step_of
from tests.dashboard.pages.schedules.forms import new, only, storage_of
from tests.schedules.conftest import PUBLIC_KEY

pytestmark = pytest.mark.slow


def is_advanced_open(response: Any) -> bool:
    tag = response.content.decode().split('id="advanced"')[1].split(">")[0]
    return "open" in tag


@pytest.mark.parametrize(
    ("policy", "preset"),
    [
        *((policy, key) for key, policy in PRESETS.items()),
        (Policy(keep_daily=7, keep_weekly=4), "custom"),
        (Policy(keep_daily=7, keep_weekly=4, keep_monthly=6), "custom"),
        (Policy(keep_daily=7, keep_weekly=4, keep_monthly=6, keep_yearly=1), "custom"),
        (Policy(keep_last=7, keep_bytes=1_234_567_891), "custom"),
        (Policy(keep_bytes=1), "custom"),
    ],
)
def test_schedule_form_selects_the_matching_retention_preset_and_keeps_the_policy(
    ada: Belongings, policy: Policy, preset: str
) -> None:
    url = step_of(planned(ada, policy=policy), "edit")
    form = form_of(ada, url)
    assert form.values["keep_preset"] == [preset]
    form = Form(ada.client.post(url, form.sent("check")).content.decode())
    assert ada.client.post(url, form.sent()).status_code == 302
    assert Policy.of(only()) == policy


def test_recommended_daily_policies_keep_every_backup_for_a_day() -> None:
    daily = [policy for policy in PRESETS.values() if policy.keep_daily]
    assert {policy.keep_days for policy in daily} == {1}
    assert nightly.POLICY in daily


def test_retention_preset_overrides_the_hidden_custom_retention_fields(ada: Belongings) -> None:
    ada.client.post(ADD, new(ada, keep_preset="week", keep_daily="9", keep_size="much", keep_failed="2"))
    assert (Policy.of(only()), only().keep_failed) == (Policy(keep_last=7), 2)


@pytest.mark.parametrize("changed", [{"step": "check"}, {"name": ""}])
def test_form_posted_without_a_retention_preset_keeps_its_custom_retention(
    ada: Belongings, changed: dict[str, str]
) -> None:
    form = Form(ada.client.post(ADD, new(ada, keep_daily="9", **changed)).content.decode())
    ada.client.post(ADD, form.sent(name="mine"))
    assert Policy.of(only()) == Policy(keep_daily=9)


def test_unknown_retention_preset_is_rejected(ada: Belongings) -> None:
    response = ada.client.post(ADD, new(ada, keep_preset="decade"))
    assert list(response.context["parts"].retention.errors) == ["keep_preset"]


def test_advanced_form_section_stays_collapsed_while_it_holds_only_defaults(ada: Belongings) -> None:
    assert not is_advanced_open(ada.client.get(ADD))
    made = planned(ada, storages=[Target(ada.storage)], policy=Policy(keep_last=2))
    for url in (ADD, step_of(made, "edit")):
        form = form_of(ada, url)
        assert not is_advanced_open(ada.client.get(url))
        assert not is_advanced_open(ada.client.post(url, form.sent(name="")))
        assert not is_advanced_open(ada.client.post(url, form.sent("check")))


def test_schedule_form_summarizes_the_weekly_drill_and_keeps_it_on_save(ada: Belongings) -> None:
    assert "set to weekly" in ada.client.get(ADD).text
    url = step_of(nightly.ensure_schedule(ada.database, "UTC", by=ada.user)[0], "edit")
    form = form_of(ada, url)
    for response in (ada.client.get(url), ada.client.post(url, form.sent(name=""))):
        assert not is_advanced_open(response)
        assert "set to weekly" in response.text
    assert ada.client.post(url, form.sent()).status_code == 302
    assert only().drill_days == 7


def test_advanced_form_section_is_expanded_for_any_non_default_setting_in_it(ada: Belongings) -> None:
    settings: list[dict[str, Any]] = [
        {"skip_missed": True},
        {"overlap": "skip"},
        {"keep_failed": 0},
        {"drill_days": 3},
        {"drill_days": 7, "drill_every": 2},
        {"keep_proven": False},
        {"seal_to": PUBLIC_KEY},
        {"ping_success_url": "https://monitor.test/a"},
        {"flags": {"format": "plain"}},
        {"flags": {"exclude_tables": ["logs"]}},
        {"storages": [Target(ada.storage, Policy(keep_last=1))]},
        {"storages": [Target(ada.storage), Target(storage_of(ada, "far"))]},
    ]
    for number, setting in enumerate(settings):
        made = planned(ada, f"schedule {number}", **setting)
        assert is_advanced_open(ada.client.get(step_of(made, "edit"))), setting


def test_advanced_form_section_is_expanded_after_its_errors_or_button_presses(ada: Belongings) -> None:
    form = form_of(ada, ADD)
    changes: list[dict[str, Any]] = [
        {"keep_failed": "many"},
        {"drill_every": "-1"},
        {"seal_to": "not a key"},
        {"ping_start_url": "ftp://monitor.test/"},
        {"jobs": "0"},
        {"storages__0__keep_last": "x"},
        {"enabled": None, "name": ""},
        {"step": "row:remove:0"},
        {"step": "preset:sql"},
    ]
    for changed in changes:
        assert is_advanced_open(ada.client.post(ADD, form.sent(**{"name": "mine"} | changed))), changed
