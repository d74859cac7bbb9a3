"""Detection of the problems listed on the Overview.

Data that other parts of the page have already loaded is passed in rather than queried again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.db.models import F, QuerySet
from django.urls import reverse_lazy
from django.utils import timezone

from dashboard import queries
from dashboard.home import attention
from dashboard.home.attention import Address, Item
from dashboard.home.databases import Row, State
from dashboard.home.planned import Timed
from dashboard.queries import Process
from jobs.alarm.troubles import open_alarms
from jobs.copying.lonely import lonely
from jobs.homes import host_of
from jobs.models import BackupCopy, BackupJob, Database, NotificationTarget, Storage
from jobs.models.worker import UPKEEP
from jobs.notifying.targets import with_trouble
from jobs.pgtools.binaries import INSTALLABLE
from jobs.pgtools.scope import Coverage
from jobs.services import visible_to
from jobs.sweeping import silence as silence_of
from jobs.sweeping import swept_on
from pgbr.invocation import command
from schedules import self_backup
from schedules.admin.badges import OVERDUE
from schedules.models import Schedule
from schedules.pings import ANY_URL

ALL_WAIT = "Jobs wait until a worker is started."
IDLE = "Its jobs wait until one takes them."
OF_THE_INSTANCE = "Whoever manages pgbr sees why, and can mend it."
SWEPT_SURELY = timedelta(days=2)  # Each storage is normally swept once a day.
NO_UPKEEP = "Schedules do not run, and nothing is cleared away."


def items(
    user: User, rows: Sequence[Row], troubles: Iterable[Timed], processes: Sequence[Process]
) -> Iterator[Item]:
    """Yield all problems visible to the user, likely root causes first."""
    yield from workers(processes)
    yield from storages(user)
    yield from client_tools(rows, processes)
    yield from schedules(rows, troubles)
    yield from databases(rows)
    yield from shrunk(user)
    yield from damaged(rows)
    yield from disproven(rows)
    yield from watched(user)
    yield from lonely_backups(rows)
    yield from own_database(user)
    yield from notifications(user, rows)


def workers(processes: Sequence[Process]) -> Iterator[Item]:
    """Yield a problem for each queue without a worker, or just one if no queue has any."""
    url = reverse_lazy("admin:jobs_workerprocess_changelist")
    working = {one.role for one in processes if one.works}
    idle = [queue for queue in settings.PROCESSORS if queue not in working]
    heard: dict[str, datetime] = {}
    for one in processes:
        heard[one.role] = max(one.heard_of, heard.get(one.role, one.heard_of))
    if len(idle) == len(settings.PROCESSORS):
        yield Item(attention.NOBODY, "No worker is running", url, ALL_WAIT, max(heard.values(), default=None))
        return
    for queue in idle:
        yield Item(attention.STOPPED, f"The queue {queue}", url, IDLE, heard.get(queue))
    if UPKEEP not in working:
        yield Item(attention.STOPPED, "Upkeep", url, NO_UPKEEP, heard.get(UPKEEP))


def storages(user: User) -> Iterator[Item]:
    """Yield a problem for each storage that failed its test or cannot be swept.

    Only superusers see the error of an instance-wide storage, because it may contain a path or a key.
    """
    found = list(queries.storages_of(user).select_related("user").order_by("name"))
    default = queries.default_of(found)
    for storage in found:
        if (trouble := _trouble(storage)) is None:
            continue
        kind, detail, since = trouble
        url = reverse_lazy("admin:jobs_storage_change", args=[storage.pk])
        name = f"{storage.name} (the default storage)" if storage == default else storage.name
        owner = _owner(user, storage.user) if storage.user else ""
        if user.is_superuser or storage.user_id == user.pk:
            yield Item(kind, name, url, detail, since, owner)
        else:
            yield Item(kind, name, url, since=since, remedy=OF_THE_INSTANCE)


def _trouble(storage: Storage) -> tuple[attention.Kind, str, datetime | None] | None:
    if problem := _problem(storage.test_result):
        return attention.STORE, problem, storage.tested_at
    if silence := silence_of(storage) or _out_of_reach(storage):
        return attention.SILENT, silence, swept_on(storage)
    return None


def _problem(result: Any) -> str:
    """Return the error of the first failed step in a storage test result, or ""."""
    steps = result if isinstance(result, dict) else {}
    return next((str(steps[step]) for step in ("put", "get", "list", "delete") if steps.get(step)), "")


def _out_of_reach(storage: Storage) -> str:
    """Return a message if a host-local storage holds backups but has not been swept for days."""
    at = swept_on(storage)
    if not storage.home or at is None or timezone.now() - at < SWEPT_SURELY:
        return ""
    if not BackupCopy.objects.filter(storage=storage).exists():
        return ""
    return (
        f"It is a folder of the machine {host_of(storage.home)}, where no worker has run for days: what lies "
        "in it is out of reach. Start one there; a bucket is within reach of every machine."
    )


def client_tools(rows: Iterable[Row], processes: Iterable[Process]) -> Iterator[Item]:
    """Yield a problem for each database that is too new for every live worker's client tools."""
    newest = max((one.newest_tools for one in processes if one.works and one.role == "backup"), default=0)
    for row in rows:
        major = row.version_num // 10000 if isinstance(row.version_num, int) else 0
        # The first backup installs a missing version, so that is a problem only once a backup has failed.
        installs_itself = major in INSTALLABLE and row.state is not State.FAILING
        if not newest or major <= newest or installs_itself:
            continue
        remedy = f"Install them with `{command('pgtools install')} {major}` where the worker runs."
        detail = f"Its server runs PostgreSQL {major}, the newest tools are of {newest}."
        yield _of_database(attention.TOOLS, row, detail=detail, remedy=remedy)


def schedules(rows: Iterable[Row], troubles: Iterable[Timed]) -> Iterator[Item]:
    """Yield the problems of the given schedules.

    A failure that is already reported for the database is not repeated for its schedule.
    """
    of_database = {row.database.pk: row for row in rows}
    for one in troubles:
        row = of_database.get(one.schedule.database_id)
        failing = row is not None and row.state is State.FAILING
        for kind, detail, since in _troubles(one, failing=failing):
            url = reverse_lazy("admin:schedules_schedule_change", args=[one.schedule.pk])
            yield Item(kind, one.schedule.name, url, detail, since, row.owner if row else "")
        drill = one.health.failed_drill
        reported = row.disproven if row else None
        if one.schedule.enabled and drill and not (reported and reported.id == drill.backup_id):
            url = reverse_lazy("admin:jobs_restorejob_change", args=[drill.id])
            yield Item(
                attention.DRILL, one.schedule.name, url, drill.error, drill.at, row.owner if row else ""
            )


def _troubles(one: Timed, *, failing: bool) -> Iterator[tuple[attention.Kind, str, Any]]:
    schedule, health = one.schedule, one.health
    if schedule.enabled and schedule.broken:
        yield attention.BROKEN, schedule.broken, None
    elif health.overdue:
        # If the run is already queued, next_run_at has moved on to the following run.
        is_past = schedule.next_run_at and schedule.next_run_at < timezone.now()
        yield attention.UNTIMELY, OVERDUE, schedule.next_run_at if is_past else schedule.last_slot
    if schedule.enabled and health.failures and not failing:
        times = "Its last run failed." if health.failures == 1 else f"{health.failures} runs failed in a row."
        yield attention.REPEATED, times, health.last_success
    if health.copies_lagging:
        number = health.copies_lagging
        yield attention.LATE, "1 copy." if number == 1 else f"{number} copies.", None
    if schedule.retention_error:
        yield attention.KEEPING, schedule.retention_error, None


def databases(rows: Iterable[Row]) -> Iterator[Item]:
    """Yield problems for databases with no URL, a failed run, or missing backups or schedules."""
    adding = str(reverse_lazy("admin:schedules_schedule_add"))
    for row in rows:
        if not row.has_url:
            yield _of_database(attention.NO_URL, row)
        elif row.run is not None and row.state is State.FAILING:
            run = reverse_lazy("admin:jobs_backupjob_change", args=[row.run.id])
            ended = row.run.completed_at
            yield _of_database(attention.FAILING, row, run, detail=row.run.said, since=ended)
        elif row.good is None:
            now = reverse_lazy("admin:jobs_database_backup", args=[row.database.pk])
            yield _of_database(attention.NEVER, row, go=now, since=row.database.created_at)
        elif not row.good.scope.has_data:
            now = reverse_lazy("admin:jobs_database_backup", args=[row.database.pk])
            yield _of_database(attention.NO_DATA, row, go=now)
        elif not row.planned.runs:
            off = "Its schedule is switched off." if row.planned.exists else ""
            go = f"{adding}?database={row.database.pk}"
            yield _of_database(attention.BY_HAND, row, go="" if off else go, detail=off)
        elif not row.planned.includes_data:
            go = f"{adding}?database={row.database.pk}"
            yield _of_database(attention.BY_HAND, row, go=go, detail="Its scheduled backups are schema only.")
        if row.good is not None and row.good.scope.coverage is Coverage.SOME_DATA:
            detail = f"Newest backup with data: {row.good.scope.description}."
            yield _of_database(attention.NO_FULL, row, detail=detail)


def shrunk(user: User) -> Iterator[Item]:
    """Yield a problem for each backup with an unacknowledged anomaly alarm."""
    mine = visible_to(user, BackupJob.objects.filter(open_alarms())).select_related("user")
    for backup in mine.only("database_name", "user", "alarm", "completed_at").order_by("-completed_at"):
        url = reverse_lazy("admin:jobs_backupjob_change", args=[backup.pk])
        said = backup.alarm or []
        detail = " ".join(said[:1]) + (f" And {len(said) - 1} more." if len(said) > 1 else "")
        owner = _owner(user, backup.user)
        yield Item(attention.SHRUNK, backup.database_name, url, detail, backup.completed_at, owner)


def damaged(rows: Iterable[Row]) -> Iterator[Item]:
    """Yield a problem for each database whose newest backup has no intact copy."""
    for row in rows:
        if row.damaged is not None:
            url = reverse_lazy("admin:jobs_backupjob_change", args=[row.damaged.id])
            yield _of_database(attention.DAMAGED, row, url, detail=row.damaged.said)


def disproven(rows: Iterable[Row]) -> Iterator[Item]:
    """Yield a problem for each database whose most recently tested backup failed its drill."""
    for row in rows:
        if row.disproven is not None:
            url = reverse_lazy("admin:jobs_backupjob_change", args=[row.disproven.id])
            yield _of_database(attention.DISPROVEN, row, url, since=row.disproven.completed_at)


def watched(user: User) -> Iterator[Item]:
    """Yield problems found by database auto-discovery: vanished databases and scan errors."""
    mine = visible_to(user, Database.objects.filter(watch=True, watched__isnull=False))
    for database in _with_what_was_seen(mine).select_related("user").order_by("name"):
        url = reverse_lazy("admin:jobs_database_change", args=[database.pk])
        owner, since = _owner(user, database.user), database.watched_at
        vanished, problems = _texts(database.vanished), _texts(database.problems)
        if vanished:
            detail = f"{len(vanished)} vanished from its server: {', '.join(vanished[:5])}."
            yield Item(attention.VANISHED, database.name, url, detail, since, owner)
        if problems:
            yield Item(attention.UNWATCHED, database.name, url, problems[0], since, owner)


def _with_what_was_seen(mine: QuerySet[Database]) -> QuerySet[Any]:
    wanted = mine.only("name", "user", "watched_at")
    return wanted.annotate(vanished=F("watched__vanished"), problems=F("watched__problems"))


def _texts(value: Any) -> list[str]:
    """Convert a JSON list to strings, taking the first (local) name from each pair of names."""
    given = value if isinstance(value, list) else []
    return [str(one[0]) if isinstance(one, list) and one else str(one) for one in given]


def lonely_backups(rows: Iterable[Row]) -> Iterator[Item]:
    """Yield a problem for each database whose newest good backup has no off-site copy."""
    newest = {row.good.id: row for row in rows if row.good is not None}
    found: Mapping[Any, str] = lonely(BackupJob.objects.filter(pk__in=list(newest))) if newest else {}
    for pk, row in newest.items():
        if pk in found:
            url = reverse_lazy("admin:jobs_backupjob_change", args=[pk])
            yield _of_database(attention.LONELY, row, url, detail=found[pk])


def own_database(user: User) -> Iterator[Item]:
    """Yield a problem if backups are scheduled but the metadata database has none.

    Only superusers see it, because only they can fix it.
    """
    if user.is_superuser and self_backup.is_missing():
        adding = reverse_lazy("self-backup")
        url = reverse_lazy("admin:schedules_schedule_changelist")
        yield Item(attention.UNSAVED, "pgbr's own database", url, press=adding)


def notifications(user: User, rows: Sequence[Row]) -> Iterator[Item]:
    """Yield problems with notifications.

    These are targets whose latest delivery failed, and the absence of any tested target when no external
    monitoring is configured either.
    """
    targets = with_trouble(NotificationTarget.objects.filter(user=user, enabled=True))
    for target in targets:
        if target.trouble:
            url = reverse_lazy("admin:jobs_notificationtarget_change", args=[target.pk])
            yield Item(attention.UNREACHED, target.name, url, target.trouble)
    proven = any(target.proven_at for target in targets)
    owns = any(not row.owner for row in rows)
    if owns and not (
        proven or settings.METRICS_TOKEN or Schedule.objects.filter(ANY_URL, user=user).exists()
    ):
        url = reverse_lazy("admin:jobs_notificationtarget_changelist")
        yield Item(attention.UNTOLD, "Nobody", url, "No address was added and tested.")


def _of_database(kind: attention.Kind, row: Row, url: Address | None = None, **more: Any) -> Item:
    page = reverse_lazy("admin:jobs_database_change", args=[row.database.pk]) if url is None else url
    return Item(kind, row.database.name, page, owner=row.owner, **more)


def _owner(user: User, owner: User | None) -> str:
    return "" if owner is None or owner.pk == user.pk else owner.get_username()
