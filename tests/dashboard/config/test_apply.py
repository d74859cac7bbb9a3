"""Applying a file: differences, adoption, pruning and retention."""

from __future__ import annotations

import io
import sys
import uuid
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from dashboard.accounts.ownership_transfer import transfer_ownership
from dashboard.accounts.transfer_scope import TransferScope
from dashboard.config.apply import apply_document
from dashboard.config.document import read_document
from dashboard.resources.databases import DATABASES
from dashboard.resources.schedules import SCHEDULES
from jobs.access.secrets import decrypt
from jobs.catalog.encryption import delete_private_keys, set_encryption
from jobs.models import ActivityEvent, BackupCopy, BackupJob, Database, NotificationTarget, Storage
from pgbr.crypto import age
from schedules.models import Schedule
from schedules.prune.task import prune_due
from tests.at_once import at_once
from tests.dashboard.config.conftest import NIGHTLY, PASSWORD, SHOP, Apply
from tests.documents.config_page import PAGE, reference
from tests.documents.generated import with_generated

WIKI = SHOP.replace("shop", "wiki")


def disk(path: Path) -> str:
    return f'[storages.disk]\ntype = "local"\ndirectory = "{path}"\n'


def add_backups(count: int) -> list[uuid.UUID]:
    """Record daily backups of the only schedule in the storage `disk`, and return their ids, newest first."""
    schedule, storage, ids = Schedule.objects.get(), Storage.objects.get(name="disk"), []
    for days in range(count):
        moment = timezone.now() - timedelta(days=days)
        backup = BackupJob.objects.create(
            user=schedule.user, database=schedule.database, database_name="shop", status="completed",
            schedule_id=schedule.id, slot=moment, completed_at=moment, size=1, sha256="x",
            storage_key=str(days),
        )  # fmt: skip
        BackupCopy.objects.create(backup=backup, storage=storage, storage_key=str(days), state="good", size=1)
        ids.append(backup.id)
    return ids


def test_documented_config_file_applies_and_a_second_run_writes_nothing(apply: Apply, example: str) -> None:
    planned = apply(example, "--dry-run")
    assert not any(model.objects.exists() for model in (User, Database, ActivityEvent))

    said = apply(example)

    schedule = Schedule.objects.get()
    assert said.out.splitlines()[:-1] == planned.out.splitlines()[:-1]
    assert said.out.endswith("Applied pgbr.toml for admin: 5 added.\n")
    assert "+ databases.shop\n" in said.out
    assert "    url = (secret)\n" in said.out
    assert Database.objects.get().watch_schedule_id == schedule.id
    assert decrypt(Storage.objects.get(name="offsite").sealed_secret, "") == PASSWORD
    assert PASSWORD not in str(list(ActivityEvent.objects.values()))
    with CaptureQueriesContext(connection) as queries:
        assert apply(example, "--prune").out.startswith("No changes")
    assert [each for each in queries if each["sql"].startswith(("INSERT", "UPDATE", "DELETE"))] == []


def test_documented_table_of_config_keys_matches_the_code() -> None:
    assert PAGE.read_text() == with_generated(PAGE.read_text(), reference()), "run `make docs`"


def test_settings_omitted_from_the_config_file_return_to_their_defaults(
    apply: Apply, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply(SHOP + "concurrency_limit = 2\n" + NIGHTLY + "keep = { daily = 7, last = 2 }")
    Schedule.objects.update(next_run_at=(due := timezone.now()))
    monkeypatch.setenv("SHOP_URL", f"postgresql://app:{PASSWORD}2@db.example.com/shop")

    said = apply(NIGHTLY + "keep.daily = 3\n" + SHOP)

    assert said.out.splitlines()[:-1] == [
        "~ databases.shop", "    concurrency_limit: 2 -> (not set)", "    url: (secret changed)",
        "~ schedules.nightly", "    keep.daily: 7 -> 3", "    keep.last: 2 -> (not set)",
    ]  # fmt: skip
    assert Schedule.objects.get().next_run_at == due


def test_omitting_encrypt_to_does_not_turn_encryption_off(
    apply: Apply, superuser: User, tmp_path: Path
) -> None:
    key, text = age.public_key(age.generate_key()), disk(tmp_path) + SHOP + NIGHTLY
    apply(f'{text}encrypt_to = ["{key}"]')
    set_encryption(Storage.objects.get(name="disk"), [key], by=superuser)

    said = apply(text)

    assert Storage.objects.get(name="disk").seal_to == Schedule.objects.get().seal_to == key
    assert said.out.startswith("No changes")
    assert "storages.disk.encrypt_to keeps its value" in said.err
    assert "schedules.nightly.encrypt_to keeps its value" in said.err
    apply(f"{disk(tmp_path)}encrypt_to = []\n{SHOP}{NIGHTLY}encrypt_to = []")
    assert Storage.objects.get(name="disk").seal_to == Schedule.objects.get().seal_to == ""


def test_config_from_stdin_takes_over_management_of_an_existing_database(
    apply: Apply, superuser: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = DATABASES.create(
        {"name": "shop", "url": f"postgresql://app:{PASSWORD}@db.example.com/shop"}, by=superuser
    )
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(SHOP.encode("utf-16"))))

    call_command("apply_config", "-", stdout=(out := io.StringIO()))

    assert out.getvalue().startswith("= databases.shop (now managed by stdin)\n")
    assert Database.objects.get(pk=row.pk).managed_by == "stdin"


def test_config_prune_deletes_only_objects_that_the_same_file_managed(
    apply: Apply, example: str, superuser: User
) -> None:
    apply(example)
    apply(WIKI, name="other.toml")
    DATABASES.create({"name": "manual", "url": "postgresql://app@db.example.com/manual"}, by=superuser)
    rest = SHOP.replace("shop", "blog")

    assert "! databases.shop is no longer in the file" in apply(rest).out
    assert "5 to delete" in apply(rest, "--prune", "--dry-run").out
    assert "defines nothing" in apply("# empty\n[databases]", "--prune").err
    assert Database.objects.count() == 4
    assert "5 deleted" in apply(rest, "--prune").out
    assert [row.name for row in Database.objects.all()] == ["blog", "manual", "wiki"]


def test_config_prune_keeps_backups_and_their_storage(apply: Apply, tmp_path: Path) -> None:
    apply(disk(tmp_path) + SHOP + NIGHTLY + "keep.last = 3")
    add_backups(3)

    (printed,) = apply(WIKI, "--prune", "--json").objects
    prune_due()

    assert [(each["action"], each["name"]) for each in printed["changes"]] == [
        ("add", "wiki"), ("delete", "nightly"), ("delete", "shop"),
    ]  # fmt: skip
    assert [each["name"] for each in printed["kept"]] == ["disk"]
    assert BackupCopy.objects.filter(state="good", delete_after=None, backup__trashed_at=None).count() == 3


def test_config_prune_keeps_a_storage_while_it_has_stored_private_keys(
    apply: Apply, superuser: User, tmp_path: Path
) -> None:
    apply(disk(tmp_path) + SHOP)
    storage, key = Storage.objects.get(name="disk"), age.generate_key()
    set_encryption(storage, [age.public_key(key)], [key], by=superuser)

    assert "pgbr stores private keys for it" in apply(SHOP, "--prune").out
    delete_private_keys(storage, by=superuser)
    assert "- storages.disk" in apply(SHOP, "--prune").out


def test_config_prune_keeps_objects_that_other_objects_depend_on(apply: Apply, superuser: User) -> None:
    blog, channel = SHOP.replace("shop", "blog"), '[channels.ops]\ntype = "webhook"\naddress.env = "HOOK"\n'
    apply(SHOP + NIGHTLY + WIKI + 'discovery.schedule = "nightly"\n' + blog)
    SCHEDULES.create({"name": "manual", "database": "wiki", "cron": "@daily"}, by=superuser)
    found = {"name": "server", "url": "postgresql://app@db.example.com/postgres"}
    DATABASES.create(found | {"discovery": {"enabled": True, "schedule": "nightly"}}, by=superuser)

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOOK", "https://ops.example.com/")
        said = apply(channel + 'databases = ["blog"]', "--prune")

    assert "because channels.ops refers to it" in said.out
    assert "these schedules would be deleted with it: manual" in said.out
    assert "the auto-discovery template of server, wiki" in said.out
    assert "random signing secret" in said.err
    assert (Database.objects.count(), Schedule.objects.count()) == (4, 2)


def test_renamed_config_file_takes_over_its_objects_and_reports_those_left_behind(apply: Apply) -> None:
    apply(SHOP + WIKI)

    said = apply(SHOP, "--prune", name="new.toml")

    assert "pgbr.toml, which still manages databases.wiki" in said.err
    assert [row.managed_by for row in Database.objects.all()] == ["new.toml", "pgbr.toml"]
    assert "- databases.wiki" in apply(SHOP, "--prune", "--name", "pgbr.toml", name="new.toml").out


@pytest.mark.parametrize("trash_days", [0, 7])
def test_apply_config_lists_the_backups_that_a_retention_change_will_delete(
    apply: Apply, tmp_path: Path, settings: Any, trash_days: int
) -> None:
    settings.TRASH_DAYS = trash_days
    text = disk(tmp_path) + SHOP + NIGHTLY
    apply(text)
    ids = add_backups(5)
    BackupJob.objects.filter(id=ids[4]).update(pinned=True)

    (planned,) = apply(text + "keep.last = 2", "--dry-run", "--json").objects
    assert not BackupCopy.objects.exclude(delete_after=None).exists()
    said = apply(text + "keep.last = 2")

    assert [each["backup"] for each in planned["expiring"]] == [str(ids[3]), str(ids[2])]
    assert all(bool(each["delete_after"]) == bool(trash_days) for each in planned["expiring"])
    assert [each for each in ids if str(each) in said.out] == ids[2:4]


def test_config_dry_run_lists_an_expiring_backup_even_while_object_lock_protects_it(
    apply: Apply, tmp_path: Path, settings: Any
) -> None:
    settings.TRASH_DAYS = 0
    text = disk(tmp_path) + SHOP + NIGHTLY
    apply(text)
    ids = add_backups(2)
    BackupCopy.objects.update(locked_until=timezone.now() + timedelta(hours=1))

    (planned,) = apply(text + "keep.last = 1", "--dry-run", "--json").objects

    assert [each["backup"] for each in planned["expiring"]] == [str(ids[1])]


def test_concurrent_apply_config_runs_make_the_changes_only_once(
    transactional_db: None, apply: Apply, tmp_path: Path
) -> None:
    (tmp_path / "pgbr.toml").write_text(SHOP + NIGHTLY)
    document = read_document(str(tmp_path / "pgbr.toml"))

    counts = at_once(3, lambda: len(apply_document(document, name="pgbr.toml").changes))

    assert sorted(counts) == [0, 0, 2]


def test_dashboard_marks_objects_that_a_config_file_manages(
    apply: Apply, example: str, superuser: User, client: Client
) -> None:
    apply(example, "--name", "<b>.toml")
    client.force_login(superuser)
    schedule = Schedule.objects.get()
    rows = (
        Database.objects.get(),
        Storage.objects.get(name="disk"),
        NotificationTarget.objects.get(),
        schedule,
    )
    pages = [reverse("admin:schedules_schedule_edit", args=[schedule.pk])]

    for row in rows:
        view = f"admin:{row._meta.app_label}_{row._meta.model_name}"
        assert "Managed by &lt;b&gt;.toml" in client.get(reverse(f"{view}_changelist") + "?o=1").text
        pages.append(reverse(f"{view}_change", args=[row.pk]))
    for page in pages:
        assert client.get(page).text.count("<code>&lt;b&gt;.toml</code>. Changes made here are") == 1, page


def test_ownership_transfer_ends_management_by_the_config_file(
    apply: Apply, superuser: User, user: User
) -> None:
    apply(SHOP + NIGHTLY)

    transfer_ownership(TransferScope(superuser), user, by=superuser)

    assert Database.objects.get().managed_by == Schedule.objects.get().managed_by == ""
