"""The changes that delete stored data or reduce protection, and how each interface requests them."""

import html
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.resources.schedules import SCHEDULES
from jobs.access.secrets import encrypt
from jobs.models import (
    ActivityEvent,
    BackupCopy,
    BackupJob,
    Database,
    NotificationTarget,
    PitrServer,
    Storage,
    Team,
    Upload,
)
from jobs.models.history import DrillOutcome
from pgbr.crypto import age
from schedules.models import Schedule
from tests.dashboard.api.conftest import client_for
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.forms import Form
from tests.jobs.pitr import stored

KEY = age.generate_key()
ENCRYPTION = f'encrypt_to = ["{age.public_key(KEY)}"]\n'
DATABASE = '[databases.blog]\nurl = { env = "SHOP_URL" }\nprotected = true\n'
SCHEDULE = (
    '[schedules.nightly]\ndatabase = "shop"\ncron = "30 2 * * *"\nkeep = { last = 3 }\n'
    f'keep_tested = true\nstorages = ["first", "second"]\n{ENCRYPTION}'
)
STORAGE = f'[storages.spare]\ntype = "local"\ndirectory = "ROOT/spare"\n{ENCRYPTION}'
CHANNEL = '[channels.ops]\ntype = "webhook"\naddress = { env = "HOOK" }\n'
SERVER = (
    '[pitr.shop]\nstorage = "first"\nsecond_storage = "second"\nkeep_days = 30\naccept = ["unencrypted"]\n'
)
BUCKET = (
    '[storages.locked]\nendpoint = "ENDPOINT"\nbucket = "locked"\naccess_key_id = "key"\n'
    'secret_access_key = { env = "HOOK" }\nextend_locks = true\n'
)
FILE = (
    '[databases.shop]\nurl = { env = "SHOP_URL" }\n'
    + DATABASE
    + SCHEDULE
    + STORAGE
    + BUCKET
    + CHANNEL
    + SERVER
)
LOST_PERIOD = f"from {stored.day(20.5):%Y-%m-%d %H:%M} UTC to {stored.day(22.5):%Y-%m-%d %H:%M} UTC"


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


class Requester:
    """A user who requests changes. `ids` has the values for the placeholders in paths and commands."""

    def __init__(self, user, call):
        self._browser, self._api, self.call = browser(user), client_for(user), call
        self.ids = {}

    def make(self, change, interface, *, confirmed=False, now=False):
        """Request a change, and return what the interface says. `now` asks to skip the grace period."""
        name, more = change.name if confirmed else "", {"delete_now": True} if now else {}
        if interface == "command":
            words = shlex.split(change.command.format(**self.ids))
            said = self.call(*words, *["--yes"] * confirmed, *["--delete-now"] * now)
            return said.out + said.err
        if interface == "api":
            method, path = change.api[0].format(**self.ids).split()
            if method == "DELETE":
                return self._api.delete(f"{path}confirm={name}").text
            return self._api.request(
                method, path, change.api[1] | more | ({"confirm": name} if name else {})
            ).text
        path, _, query = change.page[0].format(**self.ids).partition("?")
        url = f"/admin/{path}/?{query}"
        shown = self._browser.get(url).text.replace('_form"', '_form" class="backup-form"')
        fields = Form(shown).sent(**change.page[1], **more, word=name)
        return html.unescape(self._browser.post(url, fields, follow=True).text)


def has(model, **columns):
    return lambda: model.objects.filter(**columns).exists()


def lacks(model, **columns):
    return lambda: not model.objects.filter(**columns).exists()


def raise_alert():
    """Leave two backups that retention keeps only because of an anomaly alert."""
    good, alerted = (BackupJob.objects.filter(label=f"day {number}") for number in (1, 2))
    good.update(pinned=True)
    alerted.update(alarm=["Table orders is empty."], alarm_holds=good.get().pk)
    Schedule.objects.update(keep_last=1)


def keep_as_tested():
    """Leave a backup that retention keeps only because it passed a drill."""
    BackupJob.objects.filter(label="day 1").update(proof=DrillOutcome.PASSED)
    Schedule.objects.update(keep_last=2)


def shorten_retention():
    schedule = Schedule.objects.get()
    SCHEDULES.update(schedule, {"keep": {"last": 1}}, by=schedule.user)


def fail_a_deletion():
    copies = BackupCopy.objects.filter(backup__label="day 1", storage__name="second")
    copies.update(state="deleting", attempts=1, error="Timed out.", next_attempt_at=Now() + timedelta(days=1))


ALL_ASK = "page command api"  # In a file, --prune is the confirmation.
CHANGES = {
    "shorten the recovery window": Change(
        has(PitrServer, keep_days=7),
        ("pitr/{server}/settings", {"keep_days": 7}),
        "pitr enable shop --keep-days 7",
        ("PATCH /pitr/servers/shop", {"keep_days": 7}),
        ("keep_days = 30", "keep_days = 7"),
        asks="api",
        loss=LOST_PERIOD,
    ),
    "remove the second storage": Change(
        has(PitrServer, second_storage=None),
        ("pitr/{server}/settings", {"second_storage": ""}),
        "pitr enable shop --no-second-storage",
        ("PATCH /pitr/servers/shop", {"second_storage": None}),
        ('second_storage = "second"', 'second_storage = ""'),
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
        ("protected = true", "protected = false"),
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
    "acknowledge an anomaly alert": Change(
        has(BackupJob, alarm_seen_at__isnull=False),
        ("jobs/backupjob/{next_backup}/seen", {}),
        setup=raise_alert,
    ),
    "stop keeping the tested backup": Change(
        has(Schedule, keep_proven=False),
        ("schedules/schedule/{schedule}/edit", {"keep_proven": None}),
        "schedule edit nightly --unset keep-tested",
        ("PATCH /schedules/nightly", {"keep_tested": False}),
        ("last = 3 }\nkeep_tested = true", "last = 2 }\nkeep_tested = false"),
        asks="command api",
        name="nightly",
        loss="deletes 1 existing backup|will delete these backups",
        setup=keep_as_tested,
    ),
    "prune after shortening retention": Change(
        has(ActivityEvent, action="prune"), command="schedule prune", setup=shorten_retention
    ),
    "stop extending object locks": Change(
        has(Storage, name="locked", extend_locks=False),
        ("jobs/storage/{bucket}/change", {"extend_locks": None}),
        "storage edit locked --no-extend-locks --no-check",
        ("PATCH /storages/locked", {"extend_locks": False}),
        ("extend_locks = true", "extend_locks = false"),
    ),
    "abandon deletions": Change(
        lacks(BackupCopy, state="deleting"),
        ("jobs/storage/{second}/give_up", {}),
        "storage abandon-deletions second",
        asks=ALL_ASK,
        name="second",
        setup=fail_a_deletion,
    ),
    "trash selected backups": Change(
        has(BackupJob, trashed_at__isnull=False), ("jobs/backupjob/delete?ids={backup}", {}), asks="page"
    ),
    "delete selected backups permanently": Change(
        lacks(BackupJob, label="day 1"), ("jobs/backupjob/delete-for-good?ids={backup}", {}), asks="page"
    ),
    "trash a database's backups": Change(
        has(BackupJob, trashed_at__isnull=False), ("jobs/database/{shop}/wipe", {}), asks="page"
    ),
    "delete from the history": Change(
        has(BackupJob, trashed_at__isnull=False),
        ("jobs/activityevent/clear?chosen=backup:{backup}", {}),
        asks="page",
    ),
    "delete an upload": Change(
        lacks(Upload), ("jobs/upload/{upload}/delete", {}), asks="page", name="old.dump"
    ),
    "delete selected uploads": Change(
        lacks(Upload), ("jobs/upload/delete?ids={upload}", {}), asks="page", name="old.dump"
    ),
    "delete a user": Change(
        lacks(User, username="eve"), ("auth/user/{user}/delete", {}), asks="page", name="eve"
    ),
    "delete an account's data": Change(
        lacks(Database),
        ("wipe", {"password": "correct horse battery"}),
        asks="page",
        name="root",
        setup=lambda: PitrServer.objects.update(enabled=False),
    ),
    "move a database": Change(
        has(Database, user__team__name="Sales"),
        ("move-database/{database}?to={team_account}", {}),
        "database transfer blog --to-team Sales",
        asks=ALL_ASK,
        name="Sales",
    ),
    "move a database through the API, which asks for another name": Change(
        has(Database, user__team__name="Sales"),
        api=("POST /databases/blog/move", {"team": "Sales"}),
        asks="api",
        name="blog",
    ),
    "give a database to another user": Change(
        has(Database, user__username="eve"),
        ("auth/user/{owner}/hand-over?to={user}&what=databases&database={database}", {}),
        asks="page",
        name="eve",
    ),
}
