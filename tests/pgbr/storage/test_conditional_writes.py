"""The storage test on object stores that ignore If-None-Match, imitated by removing the header."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.health.doctor.connectivity import check_storages
from dashboard.resources.storages import STORAGES
from jobs.catalog.storages import store_for
from jobs.models import Storage
from jobs.runtime.finding import Level
from pgbr.storage.base import PROBE_BYTES, PROBE_NAME, Store
from pgbr.storage.s3 import client as s3_client
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.pgbr.storage.fake_azure import BLOB, Serve
from tests.pgbr.storage.fake_azure import serve as serve
from tests.s3server import S3Server

WARNING = "ignores If-None-Match"


@pytest.fixture
def overwriting_storage(s3_storage: Storage) -> Iterator[Storage]:
    """Return a storage whose server never sees the header."""
    store: Any = store_for(s3_storage, retry_seconds=1)
    events = s3_client.get_client(store._bucket._parameters).meta.events

    def remove_header(params: dict[str, Any], **_: Any) -> None:
        params["headers"].pop("If-None-Match", None)

    events.register("before-call.s3", remove_header)
    yield s3_storage
    events.unregister("before-call.s3", remove_header)


def test_a_store_that_refuses_to_overwrite_gets_no_warning(store: Store) -> None:
    assert store.probe().usable
    assert not store.overwrites


def test_concurrent_storage_test_does_not_cause_a_false_overwrite_warning(
    store_in_s3: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = store_in_s3.put_bytes

    def put_and_lose(key: str, data: bytes, *, overwrite: bool = False) -> None:
        put(key, data, overwrite=overwrite)
        if overwrite:
            store_in_s3.delete(PROBE_NAME)

    monkeypatch.setattr(store_in_s3, "put_bytes", put_and_lose)
    assert store_in_s3.probe().usable
    assert not store_in_s3.overwrites


def test_storage_test_detects_an_azure_endpoint_that_ignores_if_none_match(serve: Serve) -> None:
    server = serve((201, BLOB, b""))
    server.answers["HEAD"] = (200, BLOB, PROBE_BYTES)
    store = server.store()
    assert store.probe().put is None
    assert store.overwrites
    sent = [one.headers["If-None-Match"] for one in server.requests if one.command == "PUT"]
    assert sent == [None, "*", "*"]


@pytest.mark.django_db
def test_storage_ignoring_if_none_match_is_usable_but_ui_api_and_doctor_warn(
    overwriting_storage: Storage, user: User, client: Client, weed: S3Server
) -> None:
    client.force_login(user)
    page = client.post(f"/admin/jobs/storage/{overwriting_storage.pk}/test/", follow=True).content.decode()
    assert "can store backups, but it does not refuse overwrites" in page
    assert WARNING in client.get(f"/admin/jobs/storage/{overwriting_storage.pk}/change/").content.decode()
    assert "allows overwrites" in client.get("/admin/jobs/storage/").content.decode()
    result = STORAGES.test_result.model_validate(STORAGES.test(overwriting_storage, by=user))
    assert (result.ok, result.error) == (True, None)
    assert result.operations == dict.fromkeys(("write", "read", "list", "delete"), True)
    assert [WARNING in each for each in result.warnings] == [True]
    (finding,) = (each for each in check_storages() if each.title == "storage 'bucket'")
    assert (finding.level, WARNING in finding.detail) == (Level.WARNING, True)
    assert weed.keys(overwriting_storage.bucket) == []


@pytest.mark.django_db
@pytest.mark.usefixtures("superuser")
def test_add_storage_warns_about_but_saves_a_storage_that_ignores_if_none_match(
    overwriting_storage: Storage, call: Call, weed: S3Server
) -> None:
    place = (
        "--endpoint",
        overwriting_storage.endpoint,
        "--region",
        overwriting_storage.region,
        "--bucket",
        overwriting_storage.bucket,
    )
    key = ("--access-key-id", weed.access_key, "--secret-file", "-")
    said = call("add_storage", "nas", *place, *key, stdin=weed.secret_key)
    assert (said.code, WARNING in said.err) == (0, True), said.err
    assert "It can store backups" in said.out
    assert "cannot refuse overwrites" in call("list_storages").out
