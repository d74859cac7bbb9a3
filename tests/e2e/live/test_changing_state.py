"""A page that says "running" or "good" changes by itself when that stops being true."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from jobs.catalog.storages import store_for
from jobs.models import BackupJob, Database, Storage
from schedules import services
from schedules.copies import plan_missing_copies
from schedules.spec import Plan, Target
from tests import s3server
from tests.e2e.live.conftest import (
    LogIn,
    MakePerson,
    Person,
    completed,
    mark_page,
    page_of,
    paused,
    was_not_reloaded,
)
from tests.proxy import Proxy
from tests.waiting import until

WAIT = 60_000  # milliseconds


@pytest.fixture
def proxy() -> Iterator[Proxy]:
    with Proxy(("127.0.0.1", s3server.shared().port)) as made:
        yield made


@pytest.fixture
def ada(person: MakePerson, s3_storage: Storage, proxy: Proxy) -> Person:
    """Return a user whose database is backed up to a bucket behind `proxy`."""
    made = person("grace")
    Storage.objects.filter(pk=s3_storage.pk).update(user=made.user, endpoint=proxy.url)
    Database.objects.filter(pk=made.database.pk).update(storage=s3_storage)
    s3_storage.refresh_from_db()
    made.database.refresh_from_db()
    return made


def test_running_backups_page_shows_that_its_storage_is_down(
    ada: Person, proxy: Proxy, log_in: LogIn, start_worker: Any
) -> None:
    page = log_in("grace")
    start_worker()
    job = ada.back_up(4)
    with paused(job):
        page.goto(page_of(job))
        mark_page(page)
        proxy.refuse()
    progress = page.get_by_role("region", name="Progress", exact=True)
    expect(progress).to_contain_text("Storage 'bucket'")
    expect(page.locator("h1.of-job")).to_contain_text("waiting for storage")

    proxy.heal()
    expect(page.locator("h1.of-job .badge-completed")).to_be_visible(timeout=WAIT)
    assert was_not_reloaded(page)


def test_backups_page_shows_a_copy_that_is_planned_and_fails_after_it_was_opened(
    ada: Person, s3_storage: Storage, tmp_path: Path, log_in: LogIn, start_worker: Any
) -> None:
    disk = Storage.objects.create(user=ada.user, name="disk", kind="folder", folder=str(tmp_path / "disk"))
    plan = Plan("nightly", "0 2 1 1 *", storages=[Target(disk)], drill_days=None)
    schedule = services.create(ada.database, plan, by=ada.user)
    job = services.run_now(schedule, by=ada.user)
    start_worker()
    until(lambda: completed(job), "the backup completes")
    page = log_in("grace")
    page.goto(page_of(job))
    mark_page(page)

    Storage.objects.filter(pk=s3_storage.pk).update(access_key_id="revoked")
    plan = Plan("nightly", "0 2 1 1 *", storages=[Target(disk), Target(s3_storage)], drill_days=None)
    services.update(schedule, plan, by=ada.user)
    plan_missing_copies()

    expect(page.locator(".copy .badge-failed")).to_be_visible(timeout=WAIT)
    assert was_not_reloaded(page)


def test_open_pages_stop_offering_a_backup_whose_file_a_download_found_missing(
    ada: Person, s3_storage: Storage, log_in: LogIn, start_worker: Any
) -> None:
    job = ada.back_up(0.1)
    start_worker()
    until(lambda: completed(job), "the backup completes")
    page = log_in("grace")
    page.clock.install()
    page.goto("/admin/jobs/backupjob/")
    mark_page(page)
    restore = page.locator("#result_list").get_by_role("link", name="Restore …")
    expect(restore).to_be_visible()

    store_for(s3_storage).delete(str(BackupJob.objects.get(pk=job).storage_key))
    assert page.request.get(f"/api/backups/{job}/download").status == 404
    page.clock.fast_forward(30_000)

    expect(restore).to_have_count(0)
    expect(page.locator("#result_list .badge-failed")).to_contain_text("no valid copy")
    assert was_not_reloaded(page)
    for url in (page_of(job), f"/admin/jobs/database/{ada.database.pk}/overview/"):
        page.goto(url)
        expect(page.locator(".badge-failed", has_text="no valid copy").first).to_be_visible()


def test_schedules_page_drops_the_notice_of_a_failed_run_after_a_good_one(
    ada: Person, s3_storage: Storage, log_in: LogIn, start_worker: Any
) -> None:
    schedule = services.create(ada.database, Plan("nightly", "0 2 1 1 *", drill_days=None), by=ada.user)
    storages = Storage.objects.filter(pk=s3_storage.pk)
    storages.update(access_key_id="revoked")
    failed = services.run_now(schedule, by=ada.user)
    start_worker()
    until(BackupJob.objects.filter(pk=failed, status="failed").exists, "the backup fails")
    page = log_in("grace")
    page.goto(f"/admin/schedules/schedule/{schedule.pk}/change/")
    mark_page(page)
    notice = page.locator(".notice", has_text="Last run failed")
    expect(notice).to_be_visible()

    storages.update(access_key_id=s3_storage.access_key_id)
    job = services.run_now(schedule, by=ada.user)
    until(lambda: completed(job), "the backup completes")

    expect(notice).to_have_count(0)
    assert was_not_reloaded(page)
