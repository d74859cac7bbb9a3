"""A disk that fills up and a SAS token that expires are reported before backups fail."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import quote

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now
from django.utils import timezone

from dashboard.health.detectors.storage_forecast import risk_problems
from dashboard.health.doctor import connectivity
from dashboard.health.doctor.run import check_problems
from dashboard.health.problems import Scope
from dashboard.monitoring.metrics import render_metrics
from jobs.access.secrets import encrypt
from jobs.catalog.disk_space import expected_growth, record_space
from jobs.models import LastingTrouble, Storage, UsageSample
from pgbr.storage.azure.credentials import sas_expiry
from tests.jobs.catalog.conftest import FinishedBackup, _own_folder, database, finished_backup
from tests.jobs.notifications.conftest import MakeTarget, collect_notifications, make_target, sink
from tests.stored_files import files_in

__all__ = ["_own_folder", "database", "finished_backup", "make_target", "sink"]

pytestmark = pytest.mark.django_db
MB = 2**20
DISK_BYTES = 20 * MB


@pytest.fixture
def nas(user: User, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Storage]:
    """A storage on a small file system, or on an imitation of one where mounting is not permitted."""

    def usage(_: object) -> tuple[int, int, int]:
        used = sum(path.stat().st_size for path in files_in(disk))
        return type(real)(DISK_BYTES, used, DISK_BYTES - used)

    disk, real = tmp_path / "nas", shutil.disk_usage(tmp_path)
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(disk)]
    is_mounted = subprocess.run(mount, capture_output=True, check=False).returncode == 0
    if not is_mounted:
        monkeypatch.setattr(shutil, "disk_usage", usage)
    yield Storage.objects.create(user=user, name="nas", kind="folder", folder=str(disk))
    if is_mounted:
        subprocess.run(["umount", "--lazy", str(disk)], check=True)


def leave_free(storage: Storage, megabytes: int) -> None:
    Path(storage.folder, "filler").write_bytes(bytes(DISK_BYTES - megabytes * MB))
    record_space()


def notifications() -> list[str]:
    """Return the titles that the user receives once the current problems have lasted."""
    sent = collect_notifications()
    LastingTrouble.objects.update(steady_since=Now() - timedelta(minutes=10))
    return [title for _, title in sent + collect_notifications()]


def overview(user: User) -> list[str]:
    return [each.kind.one for each in risk_problems(Scope(user))]


def metric(name: str, storage: str) -> float | None:
    lines = render_metrics().decode().splitlines()
    found = [line for line in lines if line.startswith(f"pgbr_storage_{name}{{") and f'"{storage}"' in line]
    return float(found[0].split()[-1]) if found else None


def test_a_filling_disk_is_reported_once_while_the_next_backup_still_fits(
    nas: Storage, finished_backup: FinishedBackup, make_target: MakeTarget, user: User
) -> None:
    make_target("mine")
    finished_backup(nas, started_at=Now(), completed_at=Now()).copies.update(size=4 * MB)
    leave_free(nas, 10)
    assert (notifications(), overview(user)) == ([], [])
    assert metric("free_bytes", "nas") == shutil.disk_usage(nas.folder).free

    leave_free(nas, 7)
    assert notifications() == ["The storage nas is running out of space"]
    assert (overview(user), metric("space_low", "nas")) == (["is running out of space"], 1)
    assert "free space of 'nas'" in [each.title for each in connectivity.check_storages()]
    for megabytes in (11, 7, 11):  # Retention and the next backup take turns.
        leave_free(nas, megabytes)
        assert notifications() == []

    leave_free(nas, 16)
    assert (notifications(), overview(user)) == (["The storage nas has enough free space again"], [])


def test_low_space_warning_includes_the_growth_of_all_storages_on_the_same_disk(
    nas: Storage, finished_backup: FinishedBackup, user: User
) -> None:
    finished_backup(nas)
    leave_free(nas, 6)
    assert overview(user) == []
    (folder := Path(nas.folder, "wal")).mkdir()
    other = Storage.objects.create(user=user, name="wal", kind="folder", folder=str(folder))
    for age in (3, 2, 1):
        day = timezone.now().date() - timedelta(days=age)
        UsageSample.objects.create(day=day, user=user, storage=other, bytes=(9 - age) * MB, copies=0)
    record_space()
    assert overview(user) == ["is running out of space"] * 2


def test_stale_disk_space_measurement_is_not_exported_as_a_metric(nas: Storage) -> None:
    record_space()
    nas.refresh_from_db()
    assert metric("size_bytes", "nas") == DISK_BYTES
    Storage.objects.filter(pk=nas.pk).update(space=(nas.space or {}) | {"at": 0})
    assert metric("size_bytes", "nas") is None


@pytest.mark.parametrize(
    ("daily", "growth"), [([], 0), ([0, 900], 0), ([1, 3, 5], 14), ([1, 1, 900, 900], 0), ([9, 5, 1], 0)]
)
def test_expected_storage_growth_is_seven_times_the_typical_daily_growth(
    daily: list[int], growth: int
) -> None:
    assert expected_growth(daily) == growth


@pytest.mark.parametrize(
    ("fields", "expiry"),
    [
        ("se=2030-01-02T03%3A04%3A05Z", datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)),
        ("se=2030-01-02T03%3A04%3A05.0000000Z", datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)),
        ("se=2030-01-02T03%3A04%2B01%3A00", datetime(2030, 1, 2, 2, 4, tzinfo=UTC)),
        ("se=2030-01-09&ske=2030-01-02", datetime(2030, 1, 2, tzinfo=UTC)),
        ("si=policy", None),
        ("se=soon", None),
    ],
)
def test_expiry_time_is_parsed_from_an_azure_sas_token(fields: str, expiry: datetime | None) -> None:
    assert sas_expiry(f"sv=2022-11-02&{fields}&sig=abc") == expiry


def test_a_sas_token_is_reported_two_weeks_before_it_expires(user: User, make_target: MakeTarget) -> None:
    def expires_in(days: int) -> float:
        expiry = (timezone.now() + timedelta(days=days)).replace(microsecond=0)
        token = f"sv=2022-11-02&se={quote(expiry.isoformat())}&sig=abc"
        Storage.objects.filter(pk=azure.pk).update(sealed_secret=encrypt(token))
        return expiry.timestamp()

    make_target("mine")
    columns = {"access_key_id": "acme", "bucket": "backups", "endpoint": "http://127.0.0.1:1/acme"}
    azure = Storage.objects.create(user=user, name="azure", kind="azure", **columns)
    assert expires_in(15) == metric("sas_expiry_timestamp_seconds", "azure")
    assert (notifications(), overview(user)) == ([], [])

    expires_in(13)
    assert notifications() == ["The storage azure has a SAS token that expires soon"]
    assert overview(user) == ["has a SAS token that expires soon"]
    assert "SAS token of 'azure'" in [each.title for each in check_problems()]
    expires_in(-1)
    assert notifications() == ["The storage azure has an expired SAS token"]
    expires_in(365)
    assert "The storage azure has working credentials again" in notifications()
