"""Instance credentials, SFTP and Azure in the storage form, the resource and ownership transfers."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterator
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.accounts.ownership_transfer import TransferBlocked, transfer_ownership
from dashboard.accounts.transfer_scope import TransferScope
from dashboard.resources.storages import STORAGES
from jobs.access.secrets import decrypt
from jobs.catalog.copier.same_location import Location
from jobs.catalog.offsite import is_remote
from jobs.catalog.sweep.orphans import same_location_ids
from jobs.errors import Forbidden, InvalidValue
from jobs.models import ActivityEvent, Storage
from pgbr.util.ssh.keys import generate_private_key, public_key
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.resources import SECRET, assert_writes_nothing
from tests.dashboard.pages.storage_pages import ADD, page_of
from tests.pgbr.storage.fake_aws import FakeAws, fake_aws
from tests.sshd import running_sshd

pytestmark = pytest.mark.django_db

HOST_KEY = "SHA256:" + "A" * 43
AZURE_KEY = b64encode(b"k" * 32).decode()
SAS = "sv=2024-01-01&sig=hunter2"
SFTP = {"type": "sftp", "ssh": "pgbr@nas.test", "directory": "/srv/dumps", "ssh_host_key": HOST_KEY}
AZURE = {"type": "azure", "account": "acme", "container": "dumps", "azure_secret": AZURE_KEY}
KEYS = {"access_key_id": "AK", "secret_access_key": SECRET}
ROLE = {"bucket": "bucket", "instance_credentials": True}


@pytest.fixture
def aws(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAws]:
    with fake_aws(monkeypatch) as server:
        yield server


def add(values: dict[str, Any], by: User, name: str = "new") -> Storage:
    return STORAGES.create(values | {"name": name}, by=by)


def set_superuser(user: User, *, value: bool) -> None:
    user.is_superuser = value
    user.save()


@pytest.mark.parametrize(
    "values",
    [
        ROLE | {"storage_class": " standard_ia", "kms_key_id": "alias/k\r\n"},
        SFTP | {"ssh": "sftp://pgbr@NAS.test:22", "directory": "~/dumps/"},
        SFTP | {"ssh_key": "\ufeff" + generate_private_key().replace("\n", "\r\n").strip()},
        SFTP | {"ssh_password": SECRET},
        AZURE,
        {"type": "azure", "azure_secret": f"https://acme.blob.core.windows.net/dumps?{SAS}"},
    ],
    ids=["role", "generated key", "pasted key", "password", "account key", "SAS URL"],
)
def test_settings_of_each_storage_type_round_trip_and_secrets_stay_hidden(
    superuser: User, values: dict[str, Any]
) -> None:
    row = add(values, superuser)
    first = STORAGES.read(row)
    assert_writes_nothing(STORAGES, row, dict(values), superuser)
    assert_writes_nothing(STORAGES, row, first, superuser)
    STORAGES.delete(row, by=superuser)
    row = STORAGES.update(STORAGES.create(first, by=superuser), {"prefix": "p"}, by=superuser)
    assert STORAGES.read(row) == first | {"prefix": "p"}
    assert ActivityEvent.objects.get(action="change", object_id=row.pk).detail["changed"] == ["prefix"]
    details = STORAGES.describe(row)
    assert STORAGES.details.model_validate(details).model_dump() == details
    shown = str([details, *ActivityEvent.objects.values_list("detail")])
    assert not any(secret in shown for secret in (SECRET, AZURE_KEY, "hunter2", "PRIVATE"))
    assert bool(details["authorized_keys_line"]) == bool(first["ssh_key"])


def test_invalid_s3_sftp_and_azure_settings_name_the_field_and_the_fix(superuser: User) -> None:
    cases: list[tuple[dict[str, Any], str, str]] = [
        (ROLE | {"storage_class": "GLACIER"}, "storage_class", "Use GLACIER_IR"),
        (ROLE | {"storage_class": "deep_archive"}, "storage_class", "Use GLACIER_IR"),
        (ROLE | {"storage_class": SECRET}, "storage_class", "one of STANDARD"),
        (ROLE | {"kms_key_id": "a\nb"}, "kms_key_id", "ARN"),
        (ROLE | KEYS, "access_key_id", "only if `instance_credentials` is off"),
        (SFTP | {"ssh": f"me:{SECRET}@nas.test"}, "ssh", "password"),
        (SFTP | {"ssh_host_key": ""}, "ssh_host_key", "ssh-keygen"),
        (SFTP | {"directory": ""}, "directory", "required"),
        (SFTP | {"ssh_key": SECRET}, "ssh_key", "damaged"),
        (SFTP | {"ssh_password": generate_private_key()}, "ssh_password", "This is a private key"),
        (SFTP | {"ssh_password": "a\nb"}, "ssh_password", "several lines"),
        (SFTP | {"ssh_key": SECRET, "ssh_password": SECRET}, "ssh_password", "not both"),
        (SFTP | {"instance_credentials": True}, "instance_credentials", "whose type is s3"),
        (AZURE | {"azure_secret": ""}, "azure_secret", "required"),
        (AZURE | {"azure_secret": f"{SECRET}!"}, "azure_secret", "not an account key"),
        (AZURE | {"container": "A_"}, "container", "lowercase"),
        (AZURE | {"endpoint": "ftp://blob.test"}, "endpoint", "must look like"),
    ]
    for values, setting, fix in cases:
        with pytest.raises(InvalidValue, match=re.escape(fix)) as refusal:
            add(values, superuser)
        assert refusal.value.field == setting
        assert SECRET not in str(refusal.value)


def test_storage_secret_is_not_reused_after_changing_the_server_or_type(user: User) -> None:
    cases: list[tuple[dict[str, Any], dict[str, Any], dict[str, Any]]] = [
        (SFTP, {"ssh_password": SECRET}, {"ssh": "pgbr@other.test"}),
        (AZURE, {"azure_secret": SAS}, {"endpoint": "https://other.test"}),
        (AZURE, {"azure_secret": SAS}, {"account": "other"}),
    ]
    for values, secret, move in cases:
        row = add(values | secret, user, next(iter(move)))
        with pytest.raises(InvalidValue, match="Enter it again"):
            STORAGES.update(row, move, by=user)
        assert move.items() <= STORAGES.read(STORAGES.update(row, move | secret, by=user)).items()
    row = STORAGES.update(add({"bucket": "b"} | KEYS, user), SFTP, by=user)
    assert (row.bucket, row.access_key_id, STORAGES.read(row)["ssh_password"]) == ("", "", "")


def test_sftp_or_azure_storage_with_backups_cannot_change_its_location(ada: Belongings) -> None:
    for values, moves in (
        (SFTP, {"ssh": "pgbr@other.test", "directory": "/other"}),
        (AZURE, {"account": "other", "container": "other", "endpoint": "https://other.test"}),
    ):
        row = add(values, ada.user, values["type"])
        ada.backup.copies.update(storage=row)
        for name, value in moves.items():
            with pytest.raises(InvalidValue, match="location cannot be changed") as refusal:
                STORAGES.update(row, {name: value}, by=ada.user)
            assert refusal.value.field == name
    assert STORAGES.update(row, {"azure_secret": SAS}, by=ada.user)


def test_storages_on_different_sftp_servers_or_azure_accounts_are_different_locations(user: User) -> None:
    for values, other in ((SFTP, {"ssh": "pgbr@[::1]:2222"}), (AZURE, {"account": "other"})):
        rows = [add(values | each, user, f"{values['type']}{n}") for n, each in enumerate(({}, {}, other))]
        assert set(same_location_ids(rows[0])) == {rows[0].pk, rows[1].pk}
        same = [Location(rows[0], "key").is_same_by_config(Location(row, "key")) for row in rows[1:]]
        assert same == [True, False]
        assert [is_remote(row) for row in rows[1:]] == [True, values is AZURE]


def test_only_a_superusers_storage_can_choose_instance_credentials(
    ada: Belongings, superuser: User, root: Client, aws: FakeAws
) -> None:
    with pytest.raises(Forbidden, match="Only a pgbr superuser's storage"):
        add(ROLE, ada.user)
    row = add({"bucket": "bucket", "endpoint": aws.url} | KEYS, ada.user)
    with pytest.raises(Forbidden, match="Only a pgbr superuser's storage"):
        STORAGES.update(row, ROLE | {"endpoint": aws.url}, by=superuser)
    form = {"name": "new", "bucket": "bucket", "endpoint": aws.url, "access_key_id": "AK"}
    for client in (ada.client, root):
        assert 'name="instance_credentials"' not in client.get(page_of(row)).content.decode()
        assert client.post(page_of(row), form | {"instance_credentials": "on"}).status_code == 302
        assert not Storage.objects.get(pk=row.pk).instance_credentials

    transfer_ownership(TransferScope(ada.user), superuser, by=superuser)
    with pytest.raises(InvalidValue, match="Give the endpoint again"):
        STORAGES.update(row, ROLE, by=superuser)
    row = STORAGES.update(row, ROLE | {"endpoint": aws.url}, by=superuser)
    assert (row.instance_credentials, row.access_key_id, row.sealed_secret) == (True, "", "")
    with pytest.raises(TransferBlocked, match="Give it an access key first"):
        transfer_ownership(TransferScope(superuser), ada.user, by=superuser)


def test_a_demotion_ends_the_use_of_instance_credentials(ada: Belongings, aws: FakeAws) -> None:
    set_superuser(ada.user, value=True)
    form = {"name": "role", "bucket": "bucket", "endpoint": aws.url, "instance_credentials": "on"}
    assert ada.client.post(ADD, form).status_code == 302
    row = Storage.objects.get(name="role")
    assert STORAGES.test(row, by=ada.user)["ok"]
    assert {each.signed_with for each in aws.s3_requests} == {("ROLE1", "token1")}

    set_superuser(ada.user, value=False)
    aws.s3_requests.clear()
    assert "its owner is not a pgbr superuser" in STORAGES.test(row, by=ada.user)["error"]
    assert not aws.s3_requests
    assert "until it has an access key" in ada.client.get(page_of(row)).content.decode()
    moved = {"endpoint": f"{aws.url}/bucket"}
    assert ada.client.post(page_of(row), form | moved).status_code == 200
    with pytest.raises(InvalidValue):
        STORAGES.update(row, moved, by=ada.user)

    ada.client.post(page_of(row), form | moved | {"access_key_id": "OWN", "secret": "s"})
    set_superuser(ada.user, value=True)
    STORAGES.test(row, by=ada.user)
    assert {each.signed_with for each in aws.s3_requests} == {("OWN", "")}


@pytest.mark.slow
def test_sftp_form_asks_to_confirm_the_host_key_and_keeps_the_pasted_private_key(ada: Belongings) -> None:
    with running_sshd() as sshd:
        form = {
            "name": "nas",
            "kind": "sftp",
            "ssh": sshd.address,
            "sftp_folder": "dumps",
            "ssh_login": "key",
        }
        hidden = {"endpoint": "not a URL", "max_parts": "1"}
        page = ada.client.post(ADD, form | hidden | {"ssh_key": sshd.private_key}).content.decode()
    assert f'name="ssh_host_key_confirmed" value="{sshd.host_key}"' in page
    assert sshd.private_key.splitlines()[2] not in page
    assert not Storage.objects.filter(name="nas").exists()
    assert "enter the fingerprint" in ada.client.post(ADD, form | {"ssh_login": "generate"}).content.decode()

    kept = {"ssh_key_kept": re.findall(r'name="ssh_key_kept" value="(.*?)"', page)[0]}
    assert ada.client.post(ADD, form | kept | {"ssh_host_key_confirmed": sshd.host_key}).status_code == 302
    row = Storage.objects.get(name="nas")
    assert (row.folder, row.ssh_host_key) == ("dumps", sshd.host_key)
    assert decrypt(row.sealed_secret, "") == sshd.private_key
    assert public_key(sshd.private_key) in ada.client.get(page_of(row)).content.decode()
