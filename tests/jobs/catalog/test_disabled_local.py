"""DISABLE_LOCAL_STORAGE: each interface refuses with advice, and following the advice works."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.urls import reverse

from dashboard.health.doctor.connectivity import check_storages
from dashboard.health.doctor.run import check_problems
from jobs.catalog.storages import NO_DEFAULT, default_storage, store_for, sync_from_settings
from jobs.catalog.uploads.store import receive_upload
from jobs.errors import ServiceError
from jobs.models import Database, PitrServer, QueuedJob, Storage
from pgbr.storage.base import StoreError
from schedules import services
from schedules.models import Schedule
from schedules.spec import Plan, Target
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import NIGHTLY, SHOP, Apply
from tests.dashboard.config.conftest import apply as apply
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.jobs.catalog.helpers import logged_in
from tests.workers import database_url

BUCKET = {  # It is never contacted.
    "endpoint": "https://s3.invalid", "region": "us-east-1", "bucket": "pods", "prefix": "",
    "access_key_id": "id", "secret_access_key": "secret", "force_path_style": True,
}  # fmt: skip
PITR = "[pitr.shop]\n"


@pytest.fixture
def user(superuser: User) -> User:
    return superuser


@pytest.fixture
def shop(make_database: Callable[..., Database]) -> Database:
    return make_database(database_url())


@pytest.fixture
def no_storage(user: User, settings: Any) -> None:
    Storage.objects.all().delete()
    settings.DISABLE_LOCAL_STORAGE = True
    sync_from_settings()


def doctor_advice() -> list[str]:
    return [str(one) for one in check_problems() if one.title.startswith("storage for")]


@pytest.mark.usefixtures("no_storage")
def test_commands_forms_and_api_refuse_without_a_storage(shop: Database, user: User, call: Call) -> None:
    for command in (
        ["enqueue_backup", "shop"],
        ["add_schedule", "nightly", "--database", "shop", "--cron", "0 3 * * *"],
        ["enable_pitr", "shop"],
        ["enable_pitr", "shop", "--check"],
        ["add_self_backup"],
        ["import_storage"],
    ):
        said = call(*command)
        assert (said.code != 0, NO_DEFAULT in said.out + said.err) == (True, True), (command, said)
    client = logged_in(user)
    for path in (
        f"/admin/jobs/database/{shop.pk}/back-up-at-once/",
        f"/admin/jobs/database/{shop.pk}/backup/",
        reverse("nightly-schedule", args=[shop.pk]),
    ):
        assert NO_DEFAULT in client.post(path, {"format": "custom"}, follow=True).text, path
    response = client_for(user).post("/databases/shop/backups", {})
    assert (response.status_code, NO_DEFAULT in response.text) == (409, True)
    assert not any(model._default_manager.exists() for model in (QueuedJob, Schedule, PitrServer, Storage))


@pytest.mark.usefixtures("no_storage")
def test_pages_and_monitoring_work_without_a_storage(shop: Database, user: User) -> None:
    schedule = services.create(shop, Plan("later", "0 3 * * *", enabled=False, drill_days=7), by=user)
    client = logged_in(user)
    for path in (
        "/metrics",
        "/admin/jobs/storage/",
        "/admin/jobs/upload/",
        "/admin/schedules/schedule/add/",
        f"/admin/schedules/schedule/{schedule.pk}/change/",
        f"/admin/jobs/database/{shop.pk}/change/",
        reverse("pitr-enable", args=[shop.pk]),
    ):
        assert client.get(path, follow=True).status_code == 200, path
    overview = client.get("/admin/")
    assert NO_DEFAULT in overview.text
    assert overview.context["checklist"].current.title == "Add an off-site storage"
    assert NO_DEFAULT in client.get(f"/admin/jobs/database/{shop.pk}/backup/").text
    assert NO_DEFAULT in client.get("/api/status").json()["attention"][0]
    assert NO_DEFAULT in doctor_advice()[0]
    assert list(check_storages()) == []
    with pytest.raises(ServiceError, match=NO_DEFAULT):
        services.set_enabled(schedule, True, by=user)


@pytest.mark.usefixtures("no_storage")
def test_configuration_file_applies_once_it_selects_a_storage(
    apply: Apply, call: Call, tmp_path: Path
) -> None:
    assert NO_DEFAULT in apply(SHOP + NIGHTLY).err
    assert NO_DEFAULT in apply(SHOP + PITR).err
    nas = f'[storages.nas]\ntype = "local"\ndirectory = "{tmp_path}"\n'
    assert apply(f'{nas}{SHOP}storage = "nas"\n{NIGHTLY}{PITR}').code == 0
    assert call("add_self_backup").code == 0
    assert call("enqueue_backup", "shop").code == 0
    assert (PitrServer.objects.get().storage, doctor_advice()) == (Storage.objects.get(), [])


@pytest.mark.usefixtures("no_storage")
def test_variables_provide_a_default_storage(apply: Apply, settings: Any) -> None:
    settings.ENVIRONMENT_STORAGE = BUCKET
    sync_from_settings()
    assert apply(SHOP + NIGHTLY + PITR).code == 0
    assert (Storage.objects.get().bucket, doctor_advice()) == ("pods", [])


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("no_storage")
def test_upload_uses_the_owners_storage(user: User, other_user: User, tmp_path: Path) -> None:
    dump = b"--\n-- PostgreSQL database dump\n--\nCREATE TABLE t ();\n"
    dump += b"--\n-- PostgreSQL database dump complete\n--\n"
    Storage.objects.create(user=other_user, name="theirs", kind="folder", folder=str(tmp_path / "theirs"))
    with pytest.raises(ServiceError, match=NO_DEFAULT):
        receive_upload(user, "a.sql", iter([dump]))
    Storage.objects.create(user=user, name="nas", kind="folder", folder=str(tmp_path))
    assert (tmp_path / receive_upload(user, "a.sql", iter([dump])).storage_key).read_bytes() == dump


def test_existing_built_in_storage_is_refused_and_reported(
    shop: Database, user: User, call: Call, settings: Any
) -> None:
    local = default_storage()
    schedule = services.create(shop, Plan("nightly", "0 3 * * *", storages=[Target(local)]), by=user)
    settings.DISABLE_LOCAL_STORAGE = True
    settings.ENVIRONMENT_STORAGE = BUCKET
    Database.objects.update(storage=local)
    for command in ("enqueue_backup", "enable_pitr"):
        assert "is read-only" in call(command, "shop").err
    with pytest.raises(ServiceError, match="is read-only"):
        services.run_now(schedule, by=user)
    with pytest.raises(StoreError, match="is read-only"):
        store_for(local, to_write=True)
    assert ["is read-only" in advice for advice in doctor_advice()] == [True, True]
    assert "is read-only" in logged_in(user).post(f"/admin/jobs/storage/{local.pk}/test/", follow=True).text
    assert (
        "is read-only" in call("add_storage", "inside", "--directory", str(settings.PGBR_HOME / "more")).err
    )
