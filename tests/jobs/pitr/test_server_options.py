"""The incremental schedule, the upload interval and the second storage, in every interface."""

import pytest
from django.urls import reverse
from django.utils import timezone

from jobs.models import PitrServer, QueuedJob, Storage
from jobs.models.pitr import DEFAULT_INCREMENTAL_CRON
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.config.conftest import SHOP, apply
from tests.dashboard.management.conftest import call
from tests.jobs.pitr.enabling import add, unreachable_url
from tests.jobs.pitr.recorded import recorded_server
from tests.jobs.pitr.stored import folder_storage

__all__ = ["apply", "call"]

NOON = "0 12 * * *"


@pytest.fixture
def second(db, tmp_path):
    return folder_storage(tmp_path / "second", "second")


@pytest.fixture
def server(superuser):
    """Return a server as an earlier release left it."""
    return recorded_server(superuser, "shop", database=add(superuser, "shop", unreachable_url()))


def saved():
    return PitrServer.objects.values_list("incremental_cron", "upload_seconds", "second_storage__name").get()


def test_enable_pitr_changes_only_the_given_options_and_prints_the_cost_of_the_interval(server, second, call):
    said = call("enable_pitr", "shop", "--keep-days", "9")
    assert saved() == ("", 3, None)
    assert "about 10s of commits; at most 57,600 uploads a day" in said.out

    options = ("--incremental-cron", NOON, "--upload-interval", "60", "--second-storage", "second")
    assert "about 1m 7s of commits; at most 2,880 uploads a day" in call("enable_pitr", "shop", *options).out
    assert call("enable_pitr", "shop", "--json").objects[0]["second_storage"] == "second"
    assert saved() == (NOON, 60, "second")
    assert PitrServer.objects.get().next_incremental_at.hour == 12
    call("enable_pitr", "shop", "--incremental-cron", "0 13 * * *")
    assert PitrServer.objects.get().next_incremental_at.hour == 13

    call("enable_pitr", "shop", "--no-incrementals", "--no-second-storage")
    assert (saved(), PitrServer.objects.get().next_incremental_at) == (("", 60, None), None)


def test_enable_pitr_refuses_an_invalid_schedule_interval_or_second_storage(server, user, tmp_path, call):
    Storage.objects.filter(pk=folder_storage(tmp_path / "a", "hers").pk).update(user=user)
    Storage.objects.filter(pk=folder_storage(tmp_path / "b", "lost").pk).update(lost_at=timezone.now())
    for option, values in {
        "--incremental-cron": ["often"],
        "--upload-interval": ["0", "3601"],
        "--second-storage": ["hers", "lost", "missing", server.storage.name],
    }.items():
        for value in values:
            said = call("enable_pitr", "shop", option, value)
            assert (said.code, said.err.startswith(f"{option}: ")) == (2, True), said.err
    assert saved() == ("", 3, None)


def test_api_changes_the_options_and_queues_an_incremental(server, second, superuser):
    api, path = client_for(superuser), "/pitr/servers/shop"
    values = {"incremental_cron": NOON, "upload_seconds": 60, "second_storage": "second"}
    assert values.items() <= api.patch(path, values).json().items()
    for field, value in [("upload_seconds", 0), ("upload_seconds", None), ("second_storage", "missing")]:
        assert refusal(api.patch(path, {field: value})) == (422, "invalid_value", field)
    api.patch(path, {"keep_days": 9})
    assert saved() == (NOON, 60, "second")
    api.patch(path, {"second_storage": None})
    assert saved() == (NOON, 60, None)

    job = api.post(f"{path}/base-backups", {"incremental": True}).json()
    assert QueuedJob.objects.get(pk=job["id"]).payload["incremental"]


def test_settings_form_changes_the_options_and_refuses_the_first_storage(server, second, superuser, client):
    client.force_login(superuser)
    url = reverse("pitr-settings", args=[server.pk])
    form = {"keep_days": 7, "base_backup_cron": "0 2 * * 0", "timezone": "UTC", "max_retained_bytes": "10GB"}
    form |= {"incremental_cron": NOON, "upload_seconds": 60, "second_storage": second.pk}
    page = client.get(url)
    assert all(f'name="{name}"' in page.text for name in form)
    assert page.context["form"].initial["incremental_cron"] == ""

    client.post(url, form)
    assert saved() == (NOON, 60, "second")
    assert "at most 2,880 uploads a day" in client.get(url).text
    assert "the same location" in client.post(url, form | {"second_storage": server.storage_id}).text
    client.post(url, form | {"incremental_cron": "", "second_storage": ""})
    assert saved() == ("", 60, None)


def test_config_file_without_the_key_gives_only_a_new_server_incrementals(superuser, apply):
    assert apply(f"{SHOP}[pitr.shop]\n").code == 0
    assert saved() == (DEFAULT_INCREMENTAL_CRON, 3, None)
    PitrServer.objects.update(incremental_cron="")  # as after an upgrade
    assert "incremental_cron" not in apply(f"{SHOP}[pitr.shop]\n", "--dry-run").out
    assert apply(f"{SHOP}[pitr.shop]\nkeep_days = 9\n").code == 0
    assert saved() == ("", 3, None)


def test_config_file_sets_exports_and_removes_the_options(superuser, second, apply, call):
    lines = ['second_storage = "second"', "upload_seconds = 60", 'incremental_cron = ""']
    table = "\n".join(["[pitr.shop]", *lines, ""])
    assert apply(SHOP + table).code == 0
    assert saved() == ("", 60, "second")
    assert set(lines) <= set(call("export_config").out.splitlines())
    first = PitrServer.objects.get().storage.name
    assert "the same location" in apply(f'{SHOP}[pitr.shop]\nsecond_storage = "{first}"\n').err
    assert apply(f'{SHOP}[pitr.shop]\nincremental_cron = "{NOON}"\nsecond_storage = ""\n').code == 0
    assert saved() == (NOON, 3, None)
