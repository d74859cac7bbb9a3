"""Backups whose copies would be lost together with their database, or with pgbr."""

from __future__ import annotations

import socket
from collections.abc import Callable
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from pytest_django import DjangoAssertNumQueries

from jobs.access.secrets import encrypt
from jobs.catalog.offsite import backups_without_offsite_copy
from jobs.models import BackupCopy, BackupJob, Database, Storage

pytestmark = pytest.mark.django_db
URL = "postgresql://app:secret@DB.example.com:5433,10.0.0.7/shop"
FOLDER = "folder"

Kept = Callable[..., BackupJob]


@pytest.fixture
def kept(user: User) -> Kept:
    """`kept("folder", "https://s3.example.com", url=…)`: a backup with a good copy in each of these."""

    def make(*places: str, url: str = URL, state: str = "good") -> BackupJob:
        number = Database.objects.count()
        database = Database.objects.create(user=user, name=f"shop {number}", sealed_url=encrypt(url))
        backup = BackupJob.objects.create(
            user=user, database=database, database_name=database.name, status="completed", size=1, sha256="x",
            storage_key="k",
        )  # fmt: skip
        for place in places:
            kind = {"kind": "folder"} if place == FOLDER else {"kind": "s3", "endpoint": place}
            storage = Storage.objects.create(
                user=user, name=f"{place} {Storage.objects.filter(user=user).count()}", **kind
            )
            BackupCopy.objects.create(backup=backup, storage=storage, storage_key="k", state=state)
        return backup

    return make


def notice(backup: BackupJob) -> str | None:
    return backups_without_offsite_copy([backup.id]).get(backup.id)


@pytest.mark.parametrize(
    ("places", "said"),
    [
        ([FOLDER], "only on the pgbr host (in 'folder 0')"),
        (["http://127.0.0.1:9000"], "A bucket at 127.0.0.1 does not count"),
        (["http://localhost:9000"], "on the pgbr host"),
        (["http://[::1]:9000"], "on the pgbr host"),
        ([f"http://{socket.gethostname()}:9000"], "on the pgbr host"),
        (["http://db.EXAMPLE.com:9000"], "on the database host"),
        (["http://10.0.0.7:9000"], "on the database host"),
        (
            [FOLDER, "http://10.0.0.7:9000"],
            "only on the database host and the pgbr host",
        ),
        ([FOLDER, FOLDER], "only on the pgbr host (in 'folder 0' and 'folder 1')"),
        (["http://10.0.0.8:9000"], None),
        ([""], None),
        ([FOLDER, "https://s3.example.com"], None),
        ([], None),
    ],
)
def test_off_site_warning_appears_if_all_copies_are_on_the_pgbr_or_database_host(
    kept: Kept, places: list[str], said: str | None
) -> None:
    found = notice(kept(*places))
    assert found == said if said is None else said in (found or "")


def test_off_site_advice_differs_for_manual_and_scheduled_backups(kept: Kept) -> None:
    backup = kept(FOLDER)
    assert "to the database or its schedule" in (notice(backup) or "")
    BackupJob.objects.filter(id=backup.id).update(schedule_id=uuid4())
    assert "Add a remote storage to the schedule." in (notice(backup) or "")


def test_failed_remote_copy_does_not_count_as_off_site(kept: Kept) -> None:
    backup = kept(FOLDER)
    storage = Storage.objects.create(user=backup.user, name="off site", kind="s3", endpoint="")
    copy = BackupCopy.objects.create(backup=backup, storage=storage, storage_key="k2", state="failed")
    assert "The copy to 'off site' has not been made yet." in (notice(backup) or "")
    BackupCopy.objects.filter(id=copy.id).update(state="good")
    assert notice(backup) is None


def test_off_site_check_handles_a_removed_database_or_an_undecryptable_url(kept: Kept) -> None:
    gone, sealed = kept(FOLDER), kept("http://10.0.0.7:9000")
    BackupJob.objects.filter(id=gone.id).update(database=None)
    Database.objects.filter(name=sealed.database_name).update(sealed_url="with another key")
    assert notice(gone)
    assert notice(sealed) is None


def test_off_site_check_takes_two_queries_for_any_number_of_backups(
    kept: Kept, django_assert_num_queries: DjangoAssertNumQueries
) -> None:
    rows = [kept(FOLDER) for _ in range(5)]
    with django_assert_num_queries(2):
        assert set(backups_without_offsite_copy([row.id for row in rows])) == {row.id for row in rows}
