"""Turn the source of a repair, as a command or an API request names it, into an order."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from django.contrib.auth.models import User

from jobs.catalog.latest import LATEST_PREFIX
from jobs.errors import InvalidValue, ServiceError, as_invalid_value
from jobs.models import BackupJob, Database, PitrServer, RestoreJob
from jobs.pitr.recovery.latest import Moment, is_latest
from jobs.repair.checks import rules
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import NOW, State
from jobs.requests import repair

BACKUP_ID = re.compile(r"[0-9a-f]{4,32}|[0-9a-f]{8}-[0-9a-f-]*", re.IGNORECASE)  # or its start


@dataclass(frozen=True)
class NamedSource:
    """One of `preview`, `transactions`, `backup`, `at` and `before`, in the database that pgbr calls `name`.

    `until` is "now", a backup or a time. `database` is the one to read on the server.
    """

    name: str
    preview: RestoreJob | None = None
    transactions: Sequence[str] = ()
    backup: str | None = None
    at: str | None = None
    before: str | None = None
    until: str | None = None
    database: str | None = None
    replay: bool = False


@dataclass(frozen=True)
class Lookups:
    """How an interface finds what a user named, and how it shows a notice."""

    find_backup: Callable[[str], BackupJob]
    find_server: Callable[[str], PitrServer]
    read_moment: Callable[[PitrServer, str], Moment]
    notify: Callable[[str], None]


def build_repair(
    named: NamedSource, into: Database, choices: repair.RepairChoices, lookups: Lookups, *, by: User
) -> RepairOrder:
    """Return the order to repair `into`. Raises `ServiceError`."""
    if named.database is not None and named.at is None and named.before is None:
        raise InvalidValue(
            "source_database",
            "`--source-database` is only for `--at` and `--before`. Other sources name theirs.",
        )
    order = _without_end(named, into, choices, lookups, by)
    if named.replay:
        order = rules.with_replay(order)
    if named.until is None:
        return order
    with as_invalid_value("until", ServiceError):
        return _with_end(order, named.name, named.until.strip(), lookups, by)


def _without_end(
    named: NamedSource, into: Database, choices: repair.RepairChoices, lookups: Lookups, by: User
) -> RepairOrder:
    if named.preview is not None:
        return repair.build_apply(named.preview, choices, by=by)
    if named.backup is not None:
        return repair.build_backup_repair(lookups.find_backup(named.backup), into, choices)
    server = lookups.find_server(named.name)
    if named.at is None and named.before is None:
        return repair.build_revert(server, into, choices, named.transactions, by=by)
    with as_invalid_value("at", ServiceError):
        moment = None if named.at is None else lookups.read_moment(server, named.at)
    return repair.build_time_repair(
        server,
        into,
        choices,
        named=named.name,
        source_database=named.database,
        moment=moment,
        before=named.before,
        by=by,
        notify=lookups.notify,
    )


def _with_end(order: RepairOrder, name: str, text: str, lookups: Lookups, by: User) -> RepairOrder:
    """Return the order as a period that ends with `text`. "latest" is a time if it starts with one."""
    source = rules.require_start(order)
    if text.lower() == NOW:
        return repair.until_state(order, State())
    if source.start.backup is not None and is_latest(text):
        text = LATEST_PREFIX + name
    if text.startswith(LATEST_PREFIX) or BACKUP_ID.fullmatch(text):
        return repair.until_state(order, State(lookups.find_backup(text)))
    server = source.server or lookups.find_server(name)
    moment = lookups.read_moment(server, text)
    return repair.until_time(order, server, moment, named=name, by=by, notify=lookups.notify)
