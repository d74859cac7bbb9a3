from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from dashboard.health.doctor.connectivity import check_storages
from jobs.models import BackupJob, Storage
from jobs.services import enqueue_backup
from pgbr.crypto import age
from tests import servers
from tests.dashboard.management.conftest import Call
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.backup.conftest import backups as backups
from tests.jobs.backup.conftest import make_source as make_source
from tests.jobs.backup.conftest import samples as samples
from tests.jobs.backup.conftest import shop as shop
from tests.jobs.backup.conftest import tool_folders as tool_folders
from tests.jobs.catalog.importing.conftest import Lose
from tests.jobs.catalog.importing.conftest import disaster as disaster
from tests.jobs.catalog.importing.conftest import nas as nas
from tests.jobs.catalog.importing.conftest import root as root

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("root")]


@pytest.fixture
def lost(backups: Backups, shop: Source, nas: Storage, disaster: Lose) -> list[BackupJob]:
    database = backups.register(shop.url, "shop")
    made = [backups.of(database, flags, nas) for flags in ({}, {"format": "plain"}, {"schema_only": True})]
    disaster()
    Path(nas.folder, f"{made[-1].storage_key}.json").unlink()
    return made[:2]


def test_import_storage_reports_imported_known_and_skipped_backups(call: Call, lost: list[BackupJob]) -> None:
    would = call("import_storage", "nas", "--dry-run")
    assert (would.code, "Would import 2 backups from 'nas'" in would.out) == (0, True)
    assert not BackupJob.objects.exists()
    said = call("import_storage", "nas")
    assert "Imported 2 backups from 'nas' (0 already known)." in said.out
    assert "Databases without a URL: shop." in said.out
    assert "it has no manifest" in said.err
    assert set(BackupJob.objects.values_list("id", flat=True)) == {row.id for row in lost}
    assert "Imported 0 backups from 'nas' (2 already known)." in call("import_storage", "nas").out


def test_importing_encrypted_backups_warns_until_encryption_is_enabled(
    call: Call, backups: Backups, shop: Source, nas: Storage, disaster: Lose
) -> None:
    enable, key = ("encrypt_storage", "nas", "--key-file", "-"), age.generate_key()
    call(*enable, stdin=key)
    nas.refresh_from_db()
    backups.of(backups.register(shop.url, "shop"), {}, nas)
    disaster()
    Storage.objects.update(seal_to="")

    warning = "Encrypted backups were imported, but encryption is not enabled on 'nas'"
    assert warning in call("import_storage", "nas").err
    assert warning in str(list(check_storages()))
    call(*enable, stdin=key)
    assert warning not in call("import_storage", "nas").err + str(list(check_storages()))


def test_import_storage_json_has_the_same_fields_as_list_jobs(call: Call, lost: list[BackupJob]) -> None:
    adopted = {one["id"]: one for one in call("import_storage", "nas", "--json").objects}
    listed = {one["id"]: one for one in call("list_jobs", "--json").objects}
    assert adopted.keys() == listed.keys()
    for key, one in adopted.items():
        assert one.keys() == listed[key].keys()
        assert (one["storage_key"], one["size"]) == (listed[key]["storage_key"], listed[key]["size"])


def test_import_storage_rejects_an_unknown_storage_name(call: Call) -> None:
    said = call("import_storage", "nowhere")
    assert (said.code, "There is no storage named 'nowhere'" in said.err) == (2, True)


def test_imported_backup_can_be_selected_for_a_restore_as_latest_by_database_name(
    call: Call, backups: Backups, lost: list[BackupJob]
) -> None:
    call("import_storage", "nas")
    backups.register(servers.get(17).url("shop_again", servers.RESTORER), "new-server")
    said = call(
        "enqueue_restore", "latest:shop", "--into", "new-server", "--as", "shop_again", "--check", "--json"
    )
    assert said.code == 0, said.err


def test_a_backup_gets_its_label_pin_and_expiry_and_an_import_keeps_the_label(
    call: Call, backups: Backups, shop: Source, nas: Storage, disaster: Lose
) -> None:
    database = backups.register(shop.url, "shop")
    keep: dict[str, Any] = {"by": backups.user, "storage": nas, "label": "v1", "pin": True, "expire_days": 7}
    done = backups.finish(enqueue_backup(database, {"schema_only": True}, **keep))
    failed = backups.finish(enqueue_backup(database, {"tables": ["nosuch"]}, **keep))
    assert done.completed_at is not None
    assert (done.label, done.pinned, done.expires_at is not None) == ("v1", True, True)
    assert abs((done.expires_at or done.completed_at) - done.completed_at - timedelta(7)) < timedelta(
        minutes=1
    )
    assert (failed.status, failed.label, failed.pinned, failed.expires_at) == ("failed", "v1", False, None)
    assert (
        "  label   v1\n  expires never (pinned)"
        in call("wait_job", str(done.id), "--user", backups.user.username).out
    )

    disaster()
    (imported,) = call("import_storage", "nas", "--json").objects
    assert (imported["label"], imported["pinned"], imported["expires_at"]) == ("v1", False, None)
