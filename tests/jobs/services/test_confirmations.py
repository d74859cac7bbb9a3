"""Every change that deletes stored data or reduces protection, through each interface that offers it.

Without a confirmation, a change is either refused or deletes no file, whatever the workers do next.
test_job_confirmations.py has the changes to the data on a PostgreSQL server.
"""

import re
import shutil
from contextlib import contextmanager
from datetime import timedelta
from urllib.parse import urlsplit

import pytest
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import F

from jobs.access import teams
from jobs.catalog import expiry, trash
from jobs.catalog.copier import task as copier
from jobs.catalog.storages import store_for
from jobs.models import (
    BackupJob,
    Database,
    DestructiveNotice,
    NotificationTarget,
    PitrServer,
    Storage,
    Upload,
)
from jobs.models.pitr import SecondCopy
from jobs.pitr.copies.second_copy import copy_due
from jobs.pitr.setup.teardown import finish_teardowns
from schedules.models import Schedule
from schedules.prune import task as pruning
from tests.dashboard.config.conftest import apply, call
from tests.jobs.pitr import stored
from tests.jobs.pitr.enabling import unreachable_url
from tests.jobs.pitr.test_retention import settle
from tests.jobs.services.changes import CHANGES, FILE, LOST_PERIOD, Requester
from tests.schedules.retention import conftest as dumps

__all__ = ["apply", "call"]

INTERFACES = ("page", "command", "api", "file")
SHORTER_WINDOW, NO_SECOND = CHANGES["shorten the recovery window"], CHANGES["remove the second storage"]


class Instance(Requester):
    """The objects of FILE, with three dumps and a recovery window from day 20.5 in two storages."""

    def __init__(self, root, owner, apply, call):
        super().__init__(owner, call)
        self._root, self._apply = root, apply
        self._endpoint = f"http://127.0.0.1:{urlsplit(unreachable_url()).port}"
        root.mkdir()
        storages = [stored.folder_storage(root / name, name) for name in ("first", "second")]
        self.apply(FILE)
        PitrServer.objects.update(system_identifier="7", major=17, segment_bytes=stored.SEGMENT)
        server, schedule = PitrServer.objects.get(), Schedule.objects.get()
        stored.put_base(server, 20.5)
        stored.put_base(server, 22.5)
        stored.put_days(server, 20, 22)
        stored.put_wal(server, 23, 24, 30)
        for number in (3, 2, 1):
            columns = {"user": owner, "database": schedule.database, "database_name": "shop"}
            columns |= {"schedule_id": schedule.pk, "status": "completed", "label": f"day {number}"}
            backup = dumps._completed(
                columns | dict.fromkeys(("started_at", "completed_at"), stored.day(number))
            )
            for storage in storages:
                dumps.store(backup, storage)
        copy_due()
        copier.copy_due()
        team = teams.create("Sales", by=owner)
        store_for(storages[0]).put_bytes("uploads/old.dump", b"PGDMP")
        upload = Upload.objects.create(
            user=owner, name="old.dump", storage=storages[0], storage_key="uploads/old.dump", state="good"
        )
        self.ids = {
            "server": server.pk,
            "schedule": schedule.pk,
            "backup": backup.pk,
            "database": Database.objects.get(name="blog").pk,
            "storage": Storage.objects.get(name="spare").pk,
            "channel": NotificationTarget.objects.get().pk,
            "team": team.pk,
            "team_account": team.account.pk,
            "next_backup": BackupJob.objects.get(label="day 2").pk,
            "shop": schedule.database_id,
            "second": storages[1].pk,
            "bucket": Storage.objects.get(name="locked").pk,
            "upload": upload.pk,
            "owner": owner.pk,
            "user": User.objects.create_user("eve").pk,
        }
        self._files = [path for path in root.rglob("*") if path.suffix in (".dump", ".zst")]

    def apply(self, text, *arguments):
        text = text.replace("ROOT", str(self._root)).replace("ENDPOINT", self._endpoint)
        said = self._apply(text, "--prune", *arguments)
        assert said.code == 0, said.err
        return said.out

    def make(self, change, interface, **options):
        if interface == "file":
            return self.apply(FILE.replace(*change.file))
        return super().make(change, interface, **options)

    def lost_files(self, days_later=0):
        """Run every maintenance task that deletes, and return the files that are gone."""
        if days_later:
            for model in (PitrServer, SecondCopy):
                model.objects.update(grace_until=F("grace_until") - timedelta(days=days_later))
        dumps.later(days=days_later, hours=1)
        for task in (pruning.prune_due, expiry.trash_expired, trash.delete_expired, finish_teardowns):
            task()
        for server in PitrServer.objects.filter(enabled=True):
            settle(server)
        copy_due()
        return [path for path in self._files if not path.exists()]

    @contextmanager
    def rolled_back(self):
        """Undo the block's changes, which is faster than building another instance."""
        saved = shutil.copytree(self._root, self._root.with_name("saved"), dirs_exist_ok=True)
        with transaction.atomic():
            yield
            transaction.set_rollback(True)
        shutil.copytree(saved, self._root, dirs_exist_ok=True)


@pytest.fixture
def instance(superuser, apply, call, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_URL", unreachable_url())
    monkeypatch.setenv("HOOK", "http://127.0.0.1:1/unused")
    return Instance(tmp_path / "storages", superuser, apply, call)


@pytest.mark.parametrize("title", CHANGES)
def test_no_interface_deletes_a_file_without_a_confirmation(instance, title):
    change = CHANGES[title]
    change.setup()
    assert not change.is_made()
    for interface in INTERFACES:
        if not getattr(change, interface):
            continue
        with instance.rolled_back():
            said = instance.make(change, interface)
            assert change.is_made() == (interface not in change.asks), (interface, said)
            assert instance.lost_files() == [], interface
            assert re.search(change.loss, said), (interface, said)
            if interface in change.asks:
                said = instance.make(change, interface, confirmed=True)
                assert change.is_made(), (interface, said)


@pytest.mark.parametrize("change", [SHORTER_WINDOW, NO_SECOND], ids=["window", "second"])
def test_recovery_data_stays_for_the_trash_days_and_changing_back_saves_it(instance, change):
    assert change.loss in instance.apply(FILE.replace(*change.file), "--dry-run")
    assert not change.is_made()
    instance.make(change, "file")
    assert instance.lost_files(days_later=6) == []
    assert change.loss in instance.call("pitr status").out
    with instance.rolled_back():
        assert change.loss not in instance.apply(FILE)
        assert instance.lost_files(days_later=2) == []
    instance.make(change, "file")  # A restart applies the file again, which must not extend the period.
    assert instance.lost_files(days_later=2)
    assert stored.spans(PitrServer.objects.get()) == [(22.5 if change is SHORTER_WINDOW else 20.5, 30)]


@pytest.mark.parametrize("interface", ["page", "command", "api"])
def test_confirmed_shorter_window_still_has_its_grace_period(instance, interface):
    instance.make(SHORTER_WINDOW, interface, confirmed=True)

    assert SHORTER_WINDOW.is_made()
    assert instance.lost_files(days_later=6) == []
    assert instance.lost_files(days_later=2)


def test_shortening_twice_keeps_the_longest_window(instance):
    for days in (7, 3):
        assert LOST_PERIOD in instance.call("pitr enable", "shop", "--keep-days", str(days)).err
    assert "set the retention back to 30 days" in instance.call("pitr status").out
    assert instance.lost_files() == []


@pytest.mark.parametrize("change", [SHORTER_WINDOW, NO_SECOND], ids=["window", "second"])
def test_only_a_confirmation_deletes_recovery_data_sooner(instance, change):
    for interface in ("page", "command", "api"):
        with instance.rolled_back():
            assert change.loss in instance.make(change, interface, now=True)
            assert not change.is_made(), interface
            instance.make(change, interface, now=True, confirmed=True)
            assert instance.lost_files(), interface


def test_pages_ask_if_there_is_no_trash(instance, settings):
    settings.TRASH_DAYS = 0
    for change in (SHORTER_WINDOW, NO_SECOND, CHANGES["shorten a schedule's retention"]):
        with instance.rolled_back():
            assert 'name="word"' in instance.make(change, "page")
            assert not change.is_made()
            instance.make(change, "page", confirmed=True)
            assert instance.lost_files()


def test_every_interface_notifies_that_object_locks_are_no_longer_extended(instance):
    for interface in INTERFACES:
        with instance.rolled_back():
            instance.make(CHANGES["stop extending object locks"], interface)
            effects = [notice.effects for notice in DestructiveNotice.objects.all()]
            assert effects == [["stopped extending the object locks of the storage 'locked'"]], interface
