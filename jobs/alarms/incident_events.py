"""Notification events for drops, truncations and changes to most of a table. They have no row values."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any
from uuid import UUID, uuid5

from jobs.alarms.bursts import in_bursts
from jobs.alarms.incidents import Incident, find_incidents
from jobs.models import LargeTransaction, NotificationTarget, PitrServer, RecoveryPoint
from jobs.models.notification import EventKind
from jobs.notifications.event_routing import Event
from jobs.notifications.message import Message
from jobs.pitr.servers import default_targets, source_name
from jobs.pitr.transactions.summary import Transaction
from pgbr.util.text import first_of, format_names

MAX_TABLES = 20


def transaction_events(since: datetime, targets: Sequence[NotificationTarget]) -> list[Event]:
    """Return the events of the changes that streaming found after `since`, except routine ones."""
    if not any(EventKind.MASS_CHANGE in target.kinds for target in targets):
        return []
    rows = LargeTransaction.objects.filter(
        is_drastic=True, streamed_at__gt=since, tables__contains=[{"most": True}]
    )
    points = RecoveryPoint.objects.filter(streamed_at__gt=since)
    new: set[tuple[Any, int, int]] = set(rows.values_list("server_id", "timeline", "commit_lsn"))
    new.update(points.values_list("server_id", "timeline", "stop_lsn"))
    events = []
    for server in PitrServer.objects.filter(pk__in={server_id for server_id, _, _ in new}):
        for incident in reversed(in_bursts(find_incidents([server]))):
            # A burst is reported as soon as one of its transactions would be. The later ones add no event.
            first = next(filter(_is_alarming, incident.members), incident)
            if first.position in new and not (incident.is_routine or incident.is_dismissed):
                events.append(_event(server, first, incident))
    return events


def _is_alarming(incident: Incident) -> bool:
    return incident.transaction is None or incident.transaction.changed_most


def _event(server: PitrServer, incident: Incident, burst: Incident) -> Event:
    if incident.transaction:
        database_oid = incident.transaction.database_oid
        title, lines = _describe_rows(incident.transaction)
        remedy = f"revert the transaction {incident.id}"
    else:
        database_oid = incident.point.database_oid
        title, lines = f"A transaction ran {incident.statements}", list(map(str, incident.points))
        if incident.row_changes and incident.row_changes.transaction:
            lines.insert(0, f"It also {incident.row_changes.transaction.summary}.")
        remedy = f"recover from before the recovery point {incident.id}"
    advice = f"If this was a mistake, {remedy} of {_describe_source(server, incident)}."
    if len(burst.members) > 1:
        lines = [str(member) for member in burst.members]
    if incident.changes_tables:
        advice += " Its alarm on the Overview includes the other transactions of the same burst."
    message = Message(
        title=title,
        detail="\n".join([*first_of(lines, MAX_TABLES), advice]),
        path=f"/admin/pitr/{server.pk}/",
        database=incident.point.database_name or None,
    )
    # A job that rewrites the same tables all the time causes one message an hour, until it is routine.
    thread = uuid5(server.pk, f"{database_oid} {title} {int(incident.time.timestamp()) // 3600}")
    # Without an owner, it goes only to superusers, who alone may know about point-in-time recovery.
    event_id = uuid5(server.pk, incident.id)
    about = _subjects(server, incident)
    return Event(event_id, thread, EventKind.MASS_CHANGE, incident.time, None, message, about)


def _subjects(server: PitrServer, incident: Incident) -> frozenset[UUID]:
    """Return the ids of the changed database's entries and schedules. If it has none, all channels hear."""
    found = set()
    for database in default_targets(server, incident.point.database_name):
        found.update([database.pk, *database.schedules.values_list("pk", flat=True)])
    return frozenset(found)


def _describe_source(server: PitrServer, incident: Incident) -> str:
    """Return a phrase with the name to pass to `repair` or `recover`, such as "the database wiki"."""
    for database in default_targets(server, incident.point.database_name):
        if source_name(server, database.name) == database.name:
            return f"the database {database.name}"
    return f"the server {server.name}"


def _describe_rows(transaction: Transaction) -> tuple[str, list[str]]:
    """Return the title of a message, and a line for each table of which most was changed."""
    tables = {f"{each.schema}.{each.table}": each for each in transaction.tables if each.most}
    if not tables:  # Its drop was reported, and has been restored.
        return f"A transaction {transaction.summary}", []
    is_deletion = all(each.deleted > each.updated for each in tables.values())
    title = f"A transaction {'deleted' if is_deletion else 'rewrote'} most of {format_names(tables)}"
    bound = "" if transaction.is_exact else "at least "
    lines = [
        f"{name}: {bound}{each.deleted:,} rows deleted, {bound}{each.updated:,} updated"
        for name, each in tables.items()
    ]
    return title, lines
