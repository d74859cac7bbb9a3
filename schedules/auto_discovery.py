"""Database auto-discovery on watched servers.

New databases are registered and get a copy of a template schedule. Databases that have vanished are reported
but never deleted.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from fnmatch import fnmatchcase
from typing import Any

from django.contrib.auth.models import User
from django.db import connection, transaction
from django.db.models import F, Q
from django.db.models.functions import Now

from jobs.connections.conninfo import conninfo_for
from jobs.databases import discovery
from jobs.databases.discovery import DiscoveredDatabase, Registrar, ServerListing
from jobs.databases.editing import unique_name
from jobs.metadata.connections import is_outage
from jobs.metadata.lease import Lease, take_until_round_ends
from jobs.metadata.sql import sanitize_text
from jobs.models import Database
from jobs.models.scope_queries import has_data
from jobs.services import ServiceError
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.scope import for_full_backup
from schedules import services
from schedules.cron import CronError
from schedules.models import Schedule
from schedules.spec import Plan

# This leaves time for the task's interval and the scan itself, so every server is scanned hourly.
SCAN_INTERVAL = timedelta(minutes=50)
LEASE = Lease("watched_at", timedelta(minutes=10), interval=SCAN_INTERVAL)
MAX_ROUND_SECONDS = 240.0
MAX_LISTED = 200  # The limit on entries in each list shown to users.
SCAN_ERRORS = (ServiceError, PgToolsError, CannotDecrypt, CronError, OSError)

log = logging.getLogger(__name__)


@dataclass
class ScanResult:
    """The result of scanning a server, as stored in `Database.watched`.

    - `found`: the number of databases on the server.
    - `new`: the names in pgbr of newly registered databases.
    - `vanished`: (name in pgbr, name on the server) for registered databases that the server no longer has.
    - `left`: server-side names of databases that a user removed from pgbr, which are not registered again.
    - `known`: server-side names of databases that are or were registered.
    """

    found: int = 0
    new: list[str] = field(default_factory=list)
    vanished: list[list[str]] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    known: list[str] = field(default_factory=list)


def schedule_choices(owner: User) -> list[tuple[str, str]]:
    """Return (id, name) for each of the owner's schedules."""
    found = Schedule.objects.filter(user_id=owner.pk).order_by("name").values_list("id", "name")
    return [(str(schedule), name) for schedule, name in found]


def scan_due_servers() -> int:
    """Scan the watched servers that were last scanned about an hour ago, and return how many.

    This is an upkeep task, and is safe to run in many workers concurrently. It holds no connection to the
    metadata database while it queries a server.
    """
    count = 0
    for database in take_until_round_ends(_lease_next, MAX_ROUND_SECONDS):
        try:
            _scan_server(database)
        except Exception as error:
            if is_outage(error):
                raise
            log.exception("auto-discovery on the server of %s failed", database.name)
        count += 1
    return count


def _lease_next() -> Database | None:
    """Lease the next watched server that is due for a scan, and return its `Database` or None.

    Other workers skip the server until the lease expires.
    """
    due = Q(watched_at=None) | Q(watched_at__lt=Now() - SCAN_INTERVAL)
    rows = Database.objects.filter(due, watch=True).order_by(F("watched_at").asc(nulls_first=True))
    return LEASE.take_next(rows.select_related("user"))


def _scan_server(database: Database) -> None:
    try:
        conninfo = conninfo_for(database)
        connection.close()
        listing = discovery.fetch_listing(conninfo)
    except SCAN_ERRORS as error:
        _save_result(database, replace(_last_result(database), new=[], problems=[str(error)]))
        return
    current = Database.objects.select_related("user").filter(id=database.id, watch=True).first()
    if current is not None and current.sealed_url == database.sealed_url:
        _save_result(current, _reconcile_databases(current, conninfo, listing))


def _reconcile_databases(database: Database, conninfo: Conninfo, listing: ServerListing) -> ScanResult:
    """Register the server's new databases and report those that have vanished."""
    found = discovery.classify_databases(database, conninfo, listing)
    own = discovery.own_database_name(listing)
    known = discovery.registered_names(database.user, conninfo)
    before = {name for name in _last_result(database).known if isinstance(name, str)}
    left: list[str] = []
    new: list[DiscoveredDatabase] = []
    for one in found:
        if not one.free or one.name == own or not _matches_patterns(database, one.name):
            continue
        if one.name in before:
            left.append(one.name)
        else:
            new.append(one)
    result = ScanResult(found=len(found), left=left[:MAX_LISTED])
    _register(database, new[: discovery.MAX_REGISTRATIONS], result)
    names = {one.name for one in listing.listed}
    absent = known.keys() - names - {own}
    vanished = [[known[name], name] for name in sorted(absent) if _matches_patterns(database, name)]
    result.vanished = vanished[:MAX_LISTED]
    result.known = sorted((before | known.keys() | set(result.known)) & names)
    return result


@transaction.atomic
def _register(database: Database, new: Sequence[DiscoveredDatabase], result: ScanResult) -> None:
    """Add newly discovered databases to pgbr, each with a copy of the template schedule.

    Each database is added together with its schedule or not at all. The next scan retries failures.
    """
    if not new:
        return
    registrar = Registrar(database, by=database.user)
    for one in new:
        try:
            with transaction.atomic():
                row = registrar.add(one.name, watch=True)
                if row is not None:
                    _copy_schedule(database, row, result)
                    result.new.append(row.name)
                    result.known.append(one.name)
        except SCAN_ERRORS as error:
            result.problems.append(f"{one.name} could not be added: {error}")


def _copy_schedule(database: Database, row: Database, result: ScanResult) -> None:
    if database.watch_schedule_id is None:
        return
    template = Schedule.objects.filter(id=database.watch_schedule_id, user_id=database.user_id).first()
    if template is None:
        result.problems.append(
            f"{row.name} has no schedule because the template schedule was deleted. Select another template."
        )
        return
    services.create_unasked(row, copied_plan(template, row), by=database.user)


def copied_plan(template: Schedule, row: Database) -> Plan:
    """Return the settings of an enabled copy of a schedule for another database.

    The copy makes full backups, because a selection of tables says nothing about that database.
    """
    plan = services.plan_to_copy(template)
    name = unique_name(f"{template.name} {row.name}", services.taken_names(row.user_id))
    return replace(plan, name=name, enabled=True, flags=for_full_backup(plan.flags))


def unscheduled_databases(database: Database) -> list[Database]:
    """Return the owner's databases on the server of `database` that need backups and have no schedule.

    A database that was added several times is returned once. Schedules that are disabled or back up no rows
    do not count.
    """
    enabled = Schedule.objects.filter(user_id=database.user_id, enabled=True)
    scheduled = set(enabled.filter(has_data()).values_list("database_id", flat=True))
    refreshed = set(enabled.values_list("refresh_target_id", flat=True))
    found = []
    for rows in discovery.registrations(database.user, conninfo_for(database)).values():
        if any(row.pk in scheduled or row.pk in refreshed for row in rows):
            continue
        sources = [row for row in rows if not row.target_only]
        found += sources[:1]
    return sorted(found, key=lambda row: row.name)


def _matches_patterns(database: Database, name: str) -> bool:
    """Return whether a database name passes the auto-discovery include and exclude patterns.

    They are case-sensitive shell globs. An empty include list matches every name.
    """
    include, exclude = _globs(database.watch_include), _globs(database.watch_exclude)
    included = not include or any(fnmatchcase(name, glob) for glob in include)
    return included and not any(fnmatchcase(name, glob) for glob in exclude)


def _globs(value: Any) -> list[str]:
    return [glob for glob in value if isinstance(glob, str)] if isinstance(value, list) else []


def _last_result(database: Database) -> ScanResult:
    """Return the last scan's result, or an empty one if it is missing or malformed."""
    value = database.watched if isinstance(database.watched, dict) else {}
    types = {name: type(default) for name, default in vars(ScanResult()).items()}
    return ScanResult(**{name: value[name] for name in types if isinstance(value.get(name), types[name])})


def _save_result(database: Database, result: ScanResult) -> None:
    result.problems = [sanitize_text(problem)[:1000] for problem in result.problems[:MAX_LISTED]]
    for problem in result.problems:
        log.warning("auto-discovery on the server of %s: %s", database.name, problem)
    Database.objects.filter(id=database.id).update(watched=vars(result), watched_at=Now())
