"""Commands choose and report backups by their scope."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.contrib.messages import get_messages
from django.urls import reverse
from django.utils import timezone

from dashboard.management.arguments import backup_to_restore
from jobs.access.secrets import encrypt
from jobs.catalog.copies import mark_corrupt
from jobs.errors import Conflict, NotFound
from jobs.models import BackupJob, Database, QueuedJob, Storage
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.helpers import a_backup

pytestmark = pytest.mark.django_db


@pytest.fixture
def shop(superuser: User) -> Database:
    return Database.objects.create(user=superuser, name="shop", sealed_url=encrypt("postgresql://u@h/shop"))


def backup(database: Database, *, hours_ago: int, **flags: Any) -> BackupJob:
    row = a_backup(database.user, database, hours=1)
    row.flags, row.completed_at = flags, timezone.now() - timedelta(hours=hours_ago)
    row.save()
    return row


@pytest.mark.parametrize("flags", [{"schema_only": True}, {"data_only": True}, {"tables": ["orders"]}])
def test_latest_skips_a_newer_partial_backup_and_shows_both_ages(
    shop: Database, flags: dict[str, Any]
) -> None:
    backup(shop, hours_ago=9)
    full = backup(shop, hours_ago=5, exclude_table_data=["log"])
    partial = backup(shop, hours_ago=2, **flags)
    assert backup_to_restore(shop.user, "latest:shop") == (
        full,
        "Using the newest full backup of shop: full (without rows of log), 5h old. "
        f"Skipped a newer partial backup: {partial.scope.description}, 2h old ({partial.pk}).",
    )


def test_without_a_full_backup_latest_is_the_newest_with_data(shop: Database) -> None:
    table = backup(shop, hours_ago=5, tables=["orders"])
    backup(shop, hours_ago=2, schema_only=True)
    chosen, note = backup_to_restore(shop.user, "latest:shop")
    assert chosen == table
    assert "no full backup. Using the newest backup with data: selected objects (only tables orders)" in note


def test_restore_prints_a_scope_note_for_a_partial_backup_but_not_a_full_latest_one(shop: Database) -> None:
    older = backup(shop, hours_ago=5, schema_only=True)
    full = backup(shop, hours_ago=2)
    assert backup_to_restore(shop.user, "latest:shop") == (full, "")
    assert backup_to_restore(shop.user, str(older.pk)) == (older, "Backup scope: schema only.")


def test_drill_latest_is_the_newest_backup_of_any_scope(call: Call, shop: Database) -> None:
    backup(shop, hours_ago=5)
    newest = backup(shop, hours_ago=2, schema_only=True)
    assert "(schema only) queued" in call("drill", "latest:shop").out
    assert QueuedJob.objects.get().payload["backup_id"] == str(newest.pk)


def test_list_jobs_shows_the_scope_of_finished_and_queued_backups(call: Call, shop: Database) -> None:
    backup(shop, hours_ago=5, exclude_tables=["log"])
    assert call("enqueue_backup", "shop", "--schema-only", "--json").objects[0]["scope"] == "schema_only"
    listed = {job["scope"]: job["omissions"] for job in call("list_jobs", "--json").objects}
    assert listed == {"schema_only": [], "full": ["tables log"]}
    table = call("list_jobs").out
    assert "schema only" in table
    assert "full (without tables log)" in table


def test_a_drill_on_another_server_is_listed_as_a_drill_of_its_backup(call: Call, shop: Database) -> None:
    Database.objects.create(user=shop.user, name="spare", sealed_url=shop.sealed_url)
    backup(shop, hours_ago=5)
    (job,) = call("drill", "latest:shop", "--at", "spare", "--json").objects
    assert (job["queue"], job["kind"], job["target_database"]) == ("restore", "drill", None)
    (line,) = call("list_jobs", "--queue", "restore").out.splitlines()[1:]
    assert line.split()[1:4] == ["drill", "queued", "shop"]


def damage(row):
    row.copies.update(completed_at=row.completed_at)
    mark_corrupt(row.copies.get().pk, "checksum mismatch")
    return row


@pytest.mark.parametrize(
    "arguments",
    [
        ("enqueue_restore", "latest:shop", "--into", "shop", "--yes"),
        ("enqueue_repair", "shop", "--from", "latest", "--table", "orders", "--preview"),
        ("download_backup", "latest:shop"),
        ("drill", "latest:shop"),
        ("verify", "latest:shop"),
        ("pin_backup", "latest:shop"),
    ],
    ids=lambda arguments: arguments[0],
)
def test_latest_is_refused_if_the_newest_backup_is_damaged(call, shop, arguments):
    intact, damaged = backup(shop, hours_ago=5), damage(backup(shop, hours_ago=2))
    said = call(*arguments)
    assert (said.code, QueuedJob.objects.exists()) == (2, False)
    assert f"({damaged.pk}) has no intact copy" in said.err
    assert f"give its ID: {intact.pk}" in said.err
    assert backup_to_restore(shop.user, str(intact.pk)) == (intact, "")


def test_latest_ignores_a_damaged_backup_that_it_would_not_have_chosen(shop):
    damage(backup(shop, hours_ago=9))
    full = backup(shop, hours_ago=5)
    damage(backup(shop, hours_ago=3, schema_only=True))
    BackupJob.objects.filter(pk=damage(backup(shop, hours_ago=2)).pk).update(trashed_at=timezone.now())
    assert backup_to_restore(shop.user, "latest:shop") == (full, "")


def test_latest_does_not_take_the_database_of_another_user_in_place_of_a_damaged_one(shop):
    other = User.objects.create_user("other")
    backup(Database.objects.create(user=other, name="shop", sealed_url=shop.sealed_url), hours_ago=1)
    damage(backup(shop, hours_ago=2))
    with pytest.raises(NotFound, match="no valid backup"):
        backup_to_restore(shop.user, "latest:shop")


def test_a_backup_stays_damaged_after_its_storage_is_declared_lost(call, shop):
    intact, damaged = backup(shop, hours_ago=5), damage(backup(shop, hours_ago=2))
    damaged.copies.update(storage=Storage.objects.create(user=shop.user, name="broken"))

    said = call("declare_lost", "broken", "--yes")

    assert said.code == 0, said.err
    assert "Every backup has" not in said.out + said.err
    assert "(no intact copy)" in call("list_backups").out
    with pytest.raises(Conflict, match=f"give its ID: {intact.pk}"):
        backup_to_restore(shop.user, "latest:shop")
    BackupJob.objects.filter(pk=intact.pk).update(user=User.objects.create_user("other"))
    with pytest.raises(NotFound, match="no valid backup"):
        backup_to_restore(shop.user, "latest:shop")


def test_list_marks_a_damaged_backup(call, shop):
    intact, damaged = backup(shop, hours_ago=5), damage(backup(shop, hours_ago=2))
    lines = {line.split()[0]: line for line in call("list_backups").out.splitlines()}
    assert lines[str(damaged.pk)].endswith("full (no intact copy)")
    assert lines[str(intact.pk)].endswith("full")


def test_restore_button_says_that_it_skips_a_damaged_backup(client, shop):
    intact, damaged = backup(shop, hours_ago=5), damage(backup(shop, hours_ago=2))
    client.force_login(shop.user)
    response = client.get(reverse("admin:jobs_database_restore", args=[shop.pk]))
    assert str(intact.pk) in response.url
    (message,) = get_messages(response.wsgi_request)
    assert f"({damaged.pk}) has no intact copy" in str(message)
