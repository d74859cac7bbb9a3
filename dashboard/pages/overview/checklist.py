"""The Overview's setup checklist for new accounts. Each step is derived from the current state."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Exists, OuterRef
from django.urls import reverse
from django.utils import timezone

from dashboard.health.database_rows import DatabaseRow
from dashboard.health.problems import is_usable, visible_storages
from jobs.access.roles import Role, has_role
from jobs.catalog.offsite import is_remote
from jobs.catalog.storages import lacks_default, pick_default_storage
from jobs.connections import metadata_database
from jobs.models import Database, NotificationTarget, Storage
from jobs.pitr.setup.role_sql import setup_sql
from pgbr.postgres.versions import OLDEST_MAJOR
from schedules.models import ScheduleStorage
from schedules.nightly import gets_drills

# The checklist is not shown once the account, or any database that it sees, is older than this.
MAX_AGE = timedelta(days=30)


@dataclass(frozen=True)
class Step:
    """One step of the checklist.

    `url` is the target of its button, or "" if the step cannot be started yet. `is_post` makes the button
    submit a form instead of opening a page. `sql` is to be run on the database's server first.
    """

    title: str
    done: bool
    text: str
    button: str = ""
    url: str = ""
    is_post: bool = False
    sql: str = ""


@dataclass(frozen=True)
class Checklist:
    steps: list[Step]

    @property
    def done(self) -> int:
        return sum(step.done for step in self.steps)

    @property
    def current(self) -> Step | None:
        """Return the first step that is not done."""
        return next((step for step in self.steps if not step.done), None)


def dismissal_cookie(user: User) -> str:
    """Return the name of the cookie that hides the user's checklist."""
    return f"pgbr_checklist_{user.pk}"


def build_checklist(user: User, rows: Sequence[DatabaseRow], *, pitr_enabled: bool) -> Checklist | None:
    """Return the checklist, or None if it is complete, the account is not new, or its role cannot act.

    `rows` are the databases that the user can see. Backing up the metadata database completes no step.
    """
    oldest = min([user.date_joined, *(row.database.created_at for row in rows)])
    if timezone.now() - oldest > MAX_AGE or not has_role(user, Role.ADMIN):
        return None
    added = [
        row for row in rows if row.database.pk != metadata_database.REGISTRATION_ID and not row.is_target
    ]
    # The buttons act on one database, preferably the user's own.
    first = min(
        (row for row in added if row.has_url),
        key=lambda row: (bool(row.owner), row.database.created_at),
        default=None,
    )
    steps = [_database_step(added), _backup_step(added, first), _schedule_step(added, first)]
    needs_storage = lacks_default() and not (first and first.database.storage_id)
    steps.insert(1 if needs_storage else len(steps), _storage_step(user, added, first))
    steps.append(_notification_step(user))
    # Only superusers may enable it. It comes last, because not every server allows it.
    if user.is_superuser and (recovery := _recovery_step(first, done=pitr_enabled)):
        steps.append(recovery)
    checklist = Checklist(steps)
    return checklist if checklist.current else None


def _database_step(rows: Sequence[DatabaseRow]) -> Step:
    title, done = "Add a database", any(row.has_url for row in rows)
    if rows and not done:
        text = f"{rows[0].database.name} was imported from a storage and has no connection URL."
        return Step(title, done, text, "Enter URL", _database_url("change", rows[0]))
    text = "Enter its connection URL. pgbr tests the connection when you save."
    return Step(title, done, text, "Add database", reverse("admin:jobs_database_add"))


def _backup_step(rows: Sequence[DatabaseRow], first: DatabaseRow | None) -> Step:
    title, done = "Run a backup", any(row.good for row in rows)
    if first is None:
        return Step(title, done, "Back up the database once to check that everything works.")
    text = f"Back up {first.database.name} once to check that everything works."
    return Step(title, done, text, "Back up now", _database_url("back-up-at-once", first), is_post=True)


def _schedule_step(rows: Sequence[DatabaseRow], first: DatabaseRow | None) -> Step:
    title, done = "Schedule backups", any(row.schedules.has_enabled for row in rows)
    if first is None:
        return Step(title, done, "Back up the database every night.")
    if first.schedules.exists:
        text = f"The schedule of {first.database.name} is disabled."
        return Step(title, done, text, "View schedules", reverse("admin:schedules_schedule_changelist"))
    drill = ", with a weekly drill (an automatic restore test)" if gets_drills(first.database) else ""
    text = f"Back up {first.database.name} every night{drill}."
    url = reverse("nightly-schedule", args=[first.database.pk])
    return Step(title, done, text, "Schedule nightly backups", url, is_post=True)


def _storage_step(user: User, rows: Sequence[DatabaseRow], first: DatabaseRow | None) -> Step:
    """Return the off-site storage step, which is done once a working remote storage is in use."""
    title = "Add an off-site storage"
    storages = list(visible_storages(user).annotate(is_scheduled=_used_by_schedule(rows)))
    selected = _selected_storage_ids(rows, pick_default_storage(storages))
    remote = [storage for storage in storages if is_remote(storage) and storage.wiped_at is None]
    working = [storage for storage in remote if is_usable(storage) is not False]
    done = any(storage.is_scheduled or storage.pk in selected for storage in working)
    if working:
        text = f"Select {working[0].name} as the storage of a database, or add it to a schedule."
        url = ""
        if first:
            url = f"{_database_url('change', first)}#id_storage"
        return Step(title, done, text, "Select storage", url)
    if remote:
        url = reverse("admin:jobs_storage_change", args=[remote[0].pk])
        return Step(title, done, f"{remote[0].name} failed its last test.", "View storage", url)
    text = "Keep backups in a remote storage, such as an S3 bucket, in case this host is lost."
    for storage in storages:
        if not storage.is_local and storage.wiped_at is None:
            text = f"{storage.name} is on the pgbr host, so it does not count as off-site. {text}"
            break
    return Step(title, done, text, "Add storage", reverse("admin:jobs_storage_add"))


def _used_by_schedule(rows: Sequence[DatabaseRow]) -> Exists:
    """Return the condition that an enabled schedule of one of these databases writes to a storage."""
    databases = [row.database for row in rows]
    links = ScheduleStorage.objects.filter(
        storage=OuterRef("pk"), schedule__enabled=True, schedule__database__in=databases
    )
    return Exists(links)


def _selected_storage_ids(rows: Sequence[DatabaseRow], default: Storage | None) -> set[UUID | None]:
    """Return the ids of the databases' storages, or that of the default storage if there are no databases."""
    default_id = default.pk if default else None
    if not rows:
        return {default_id}
    return {row.database.storage_id or default_id for row in rows}


def _notification_step(user: User) -> Step:
    """Return the notification step, which is done once a message has reached an enabled channel."""
    title = "Set up notifications"
    channels = list(NotificationTarget.objects.filter(user=user).order_by("-enabled", "created_at"))
    done = any(channel.enabled and channel.proven_at for channel in channels)
    if not channels:
        text = "Get an email, a chat message or a webhook request when a backup fails."
        return Step(title, done, text, "Add channel", reverse("admin:jobs_notificationtarget_add"))
    channel = channels[0]
    if not channel.enabled:
        url = reverse("admin:jobs_notificationtarget_change", args=[channel.pk])
        return Step(title, done, f"{channel.name} is disabled.", "View channel", url)
    url = reverse("admin:jobs_notificationtarget_test", args=[channel.pk])
    text = f"No message has been delivered to {channel.name} yet."
    return Step(title, done, text, "Send test message", url, is_post=True)


def _recovery_step(first: DatabaseRow | None, *, done: bool) -> Step | None:
    """Return the step for point-in-time recovery, or None if the server is too old for it."""
    title = "Enable point-in-time recovery"
    text = (
        "Go back to any second, or revert one wrong transaction and keep all later writes. Most managed "
        "services do not allow it. The next page checks pg_hba.conf and the privileges, and shows what "
        "is still missing."
    )
    if done or first is None:
        return Step(title, done, text)
    if isinstance(first.version_num, int) and first.version_num // 10000 < OLDEST_MAJOR:
        return None
    database = Database.objects.select_related("user").get(pk=first.database.pk)
    url = reverse("pitr-enable", args=[database.pk])
    return Step(title, done, text, f"Enable for {database.name} …", url, sql=setup_sql(database))


def _database_url(view: str, row: DatabaseRow) -> str:
    return reverse(f"admin:jobs_database_{view}", args=[row.database.pk])
