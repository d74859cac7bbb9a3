"""Every change that deletes stored data or reduces protection, through each interface that offers it.

Without a confirmation, a change is either refused or deletes no file, whatever the workers do next.
"""

import html
import re
import shlex
import shutil
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta

import pytest
from django.db import transaction
from django.db.models import F

from jobs.access import teams
from jobs.access.secrets import encrypt
from jobs.catalog import expiry, trash
from jobs.catalog.copier import task as copier
from jobs.models import BackupJob, Database, NotificationTarget, PitrServer, Storage, Team
from jobs.models.pitr import SecondCopy
from jobs.pitr.copies.second_copy import copy_due
from jobs.pitr.setup.teardown import finish_teardowns
from pgbr.crypto import age
from schedules.models import Schedule
from schedules.prune import task as pruning
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import apply, call
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.forms import Form
from tests.jobs.pitr import stored
from tests.jobs.pitr.enabling import unreachable_url
from tests.jobs.pitr.test_retention import settle
from tests.schedules.retention import conftest as dumps

__all__ = ["apply", "call"]

KEY = age.generate_key()
ENCRYPTION = f'encrypt_to = ["{age.public_key(KEY)}"]\n'
DATABASE = '[databases.blog]\nurl = { env = "SHOP_URL" }\nprotected = true\n'
SCHEDULE = (
    '[schedules.nightly]\ndatabase = "shop"\ncron = "30 2 * * *"\nkeep = { last = 3 }\n'
    f'storages = ["first", "second"]\n{ENCRYPTION}'
)
STORAGE = f'[storages.spare]\ntype = "local"\ndirectory = "ROOT/spare"\n{ENCRYPTION}'
CHANNEL = '[channels.ops]\ntype = "webhook"\naddress = { env = "HOOK" }\n'
SERVER = '[pitr.shop]\nstorage = "first"\nsecond_storage = "second"\nkeep_days = 30\n'
FILE = '[databases.shop]\nurl = { env = "SHOP_URL" }\n' + DATABASE + SCHEDULE + STORAGE + CHANNEL + SERVER
LOST_PERIOD = f"from {stored.day(20.5):%Y-%m-%d %H:%M} UTC to {stored.day(22.5):%Y-%m-%d %H:%M} UTC"
INTERFACES = ("page", "command", "api", "file")


@dataclass(frozen=True)
class Change:
    """One change, as each interface expresses it. `asks` lists those that refuse it without `name`.

    `page` is a path and its fields, `api` a request and its body, and `file` a replacement in FILE. Every
    interface must print something that matches `loss`. `setup` prepares the instance.
    """

    is_made: Callable[[], bool]
    page: tuple[str, dict] | None = None
    command: str = ""
    api: tuple[str, dict] | None = None
    file: tuple[str, str] | None = None
    asks: str = ""
    name: str = "shop"
    loss: str = ""
    setup: Callable[[], object] = lambda: None


def has(model, **columns):
    return lambda: model.objects.filter(**columns).exists()


def lacks(model, **columns):
    return lambda: not model.objects.filter(**columns).exists()


ALL_ASK = "page command api"  # In a file, --prune is the confirmation.
CHANGES = {
    "shorten the recovery window": Change(
        has(PitrServer, keep_days=7),
        ("pitr/{server}/settings", {"keep_days": 7}),
        "pitr enable shop --keep-days 7",
        ("PATCH /pitr/servers/shop", {"keep_days": 7}),
        ("keep_days = 30\n", ""),
        asks="api",
        loss=LOST_PERIOD,
    ),
    "remove the second storage": Change(
        has(PitrServer, second_storage=None),
        ("pitr/{server}/settings", {"second_storage": ""}),
        "pitr enable shop --no-second-storage",
        ("PATCH /pitr/servers/shop", {"second_storage": None}),
        ('second_storage = "second"\n', ""),
        loss="in the second storage 'second'",
    ),
    "disable recovery": Change(
        has(PitrServer, enabled=False),
        ("pitr/{server}/disable", {}),
        "pitr disable shop",
        ("POST /pitr/servers/shop/disable", {}),
        (SERVER, ""),
        asks="page api",
    ),
    "delete recovery data": Change(
        lacks(PitrServer),
        ("pitr/{server}/delete", {}),
        "pitr disable shop --delete-data",
        ("DELETE /pitr/servers/shop?", {}),
        asks=ALL_ASK,
        setup=lambda: PitrServer.objects.update(enabled=False),
    ),
    "shorten a schedule's retention": Change(
        has(Schedule, keep_last=1),
        ("schedules/schedule/{schedule}/edit", {"keep_last": 1}),
        "schedule edit nightly --keep-last 1",
        ("PATCH /schedules/nightly", {"keep": {"last": 1}}),
        ("last = 3", "last = 1"),
        asks="command api",
        name="nightly",
        loss="deletes 2 existing backups|will delete these backups",
    ),
    "remove a schedule's storage": Change(
        lacks(Schedule, storages__name="second"),
        ("schedules/schedule/{schedule}/edit", {"storages-TOTAL_FORMS": 1, "storages-INITIAL_FORMS": 0}),
        "schedule edit nightly --storage first",
        ("PATCH /schedules/nightly", {"storages": ["first"]}),
        ('["first", "second"]', '["first"]'),
    ),
    "stop encrypting a schedule": Change(
        has(Schedule, seal_to=""),
        ("schedules/schedule/{schedule}/edit", {"seal_to": ""}),
        "schedule edit nightly --unset encrypt-to",
        ("PATCH /schedules/nightly", {"encrypt_to": []}),
        (SCHEDULE, SCHEDULE.replace(ENCRYPTION, "encrypt_to = []\n")),
    ),
    "disable a schedule": Change(
        has(Schedule, enabled=False),
        ("schedules/schedule/{schedule}/enable", {"enabled": "no"}),
        "schedule edit nightly --disable",
        ("PATCH /schedules/nightly", {"enabled": False}),
        (SCHEDULE, f"{SCHEDULE}enabled = false\n"),
    ),
    "delete a schedule": Change(
        lacks(Schedule),
        ("schedules/schedule/{schedule}/delete", {}),
        "schedule delete nightly",
        ("DELETE /schedules/nightly?", {}),
        (SCHEDULE, ""),
        asks=ALL_ASK,
        name="nightly",
    ),
    "trash a backup": Change(
        has(BackupJob, trashed_at__isnull=False),
        ("jobs/backupjob/{backup}/delete", {}),
        "backups delete {backup}",
        ("DELETE /backups/{backup}?", {}),
        asks="page api",
    ),
    "delete a backup permanently": Change(
        lacks(BackupJob, label="day 1"),
        ("jobs/backupjob/{backup}/delete-for-good", {}),
        "backups delete {backup} --permanent",
        ("DELETE /backups/{backup}?permanent=true&", {}),
        asks=ALL_ASK,
    ),
    "expire a backup": Change(
        has(BackupJob, expires_at__isnull=False),
        command="backups edit {backup} --expire-days 1",
        api=("PATCH /backups/{backup}", {"expire_days": 1}),
    ),
    "unpin a backup that retention does not keep": Change(
        lacks(BackupJob, pinned=True),
        ("jobs/backupjob/{backup}/pin", {"pinned": "no"}),
        "backups unpin {backup}",
        ("POST /backups/{backup}/unpin", {}),
        setup=lambda: (
            BackupJob.objects.filter(label="day 1").update(pinned=True),
            Schedule.objects.update(keep_last=2),
        ),
    ),
    "unprotect a database": Change(
        lacks(Database, protected=True),
        ("jobs/database/{database}/change", {"protected": None}),
        "database edit blog --no-protected",
        ("PATCH /databases/blog", {"protected": False}),
        ("protected = true\n", ""),
    ),
    "delete a database": Change(
        lacks(Database, name="blog"),
        ("jobs/database/{database}/delete", {}),
        "database delete blog",
        ("DELETE /databases/blog?", {}),
        (DATABASE, ""),
        asks=ALL_ASK,
        name="blog",
    ),
    "stop encrypting a storage": Change(
        has(Storage, name="spare", seal_to=""),
        ("jobs/storage/{storage}/seal", {"step": "stop"}),
        "storage encrypt spare --disable",
        ("PATCH /storages/spare", {"encrypt_to": []}),
        (STORAGE, STORAGE.replace(ENCRYPTION, "encrypt_to = []\n")),
    ),
    "delete private keys": Change(
        has(Storage, name="spare", sealed_keys=""),
        ("jobs/storage/{storage}/forget_keys", {}),
        "storage encrypt spare --delete-keys",
        asks=ALL_ASK,
        name="spare",
        setup=lambda: Storage.objects.filter(name="spare").update(sealed_keys=encrypt(KEY)),
    ),
    "declare a storage lost": Change(
        has(Storage, lost_at__isnull=False),
        ("jobs/storage/{storage}/lost", {}),
        "storage declare-lost spare",
        ("POST /storages/spare/declare-lost", {}),
        asks=ALL_ASK,
        name="spare",
    ),
    "delete a storage": Change(
        lacks(Storage, name="spare"),
        ("jobs/storage/{storage}/delete", {}),
        "storage delete spare",
        ("DELETE /storages/spare?", {}),
        (STORAGE, ""),
        asks=ALL_ASK,
        name="spare",
    ),
    "disable a channel": Change(
        has(NotificationTarget, enabled=False),
        ("jobs/notificationtarget/{channel}/change", {"enabled": None}),
        "channel edit ops --disable",
        ("PATCH /channels/ops", {"enabled": False}),
        (CHANNEL, f"{CHANNEL}enabled = false\n"),
    ),
    "delete a channel": Change(
        lacks(NotificationTarget),
        ("jobs/notificationtarget/{channel}/delete", {}),
        "channel delete ops",
        ("DELETE /channels/ops?", {}),
        (CHANNEL, ""),
        asks="command api",  # The page has only a button to confirm.
        name="ops",
    ),
    "delete a team": Change(
        lacks(Team),
        ("settings/teams/{team}/delete", {}),
        "team delete Sales",
        ("DELETE /teams/Sales?", {}),
        asks=ALL_ASK,
        name="Sales",
    ),
}
SHORTER_WINDOW, NO_SECOND = CHANGES["shorten the recovery window"], CHANGES["remove the second storage"]


class Instance:
    """The objects of FILE, with three dumps and a recovery window from day 20.5 in two storages."""

    def __init__(self, root, owner, apply, call):
        self._root, self._apply, self.call = root, apply, call
        self._browser, self._api = browser(owner), client_for(owner)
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
        self._ids = {
            "server": server.pk,
            "schedule": schedule.pk,
            "backup": backup.pk,
            "database": Database.objects.get(name="blog").pk,
            "storage": Storage.objects.get(name="spare").pk,
            "channel": NotificationTarget.objects.get().pk,
            "team": teams.create("Sales", by=owner).pk,
        }
        self._files = [path for path in root.rglob("*") if path.suffix in (".dump", ".zst")]

    def apply(self, text, *arguments):
        said = self._apply(text.replace("ROOT", str(self._root)), "--prune", *arguments)
        assert said.code == 0, said.err
        return said.out

    def make(self, change, interface, *, confirmed=False, now=False):
        """Request a change, and return what the interface says. `now` asks to skip the grace period."""
        name, more = change.name if confirmed else "", {"delete_now": True} if now else {}
        if interface == "file":
            return self.apply(FILE.replace(*change.file))
        if interface == "command":
            words = shlex.split(change.command.format(**self._ids))
            said = self.call(*words, *["--yes"] * confirmed, *["--delete-now"] * now)
            return said.out + said.err
        if interface == "api":
            method, path = change.api[0].format(**self._ids).split()
            if method == "DELETE":
                return self._api.delete(f"{path}confirm={name}").text
            return self._api.request(
                method, path, change.api[1] | more | ({"confirm": name} if name else {})
            ).text
        url = f"/admin/{change.page[0].format(**self._ids)}/"
        shown = self._browser.get(url).text.replace('_form"', '_form" class="backup-form"')
        fields = Form(shown).sent(**change.page[1], **more, word=name)
        return html.unescape(self._browser.post(url, fields, follow=True).text)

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


def test_shortening_twice_keeps_the_longest_window(instance):
    for days in (7, 3):
        assert LOST_PERIOD in instance.call("pitr enable", "shop", "--keep-days", str(days)).err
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
