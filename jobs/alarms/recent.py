"""The last day's incidents, each with the database that it concerns."""

from __future__ import annotations

from datetime import timedelta

from django.contrib.auth.models import User
from django.utils import timezone

from jobs.access.roles import visible_or_all
from jobs.alarms.bursts import in_bursts
from jobs.alarms.incidents import Incident, find_incidents
from jobs.models import Database, PitrServer
from jobs.pitr.servers import name_on_server, server_covering

RECENT = timedelta(days=1)


def recent_incidents(
    by: User | None, database: Database | None = None, *, with_routine: bool = False
) -> list[tuple[Database, Incident]]:
    """Return the last day's open incidents of one or all databases, newest first, if `by` is a superuser.

    `with_routine` adds the routine ones.
    """
    if by is not None and not by.is_superuser:
        return []
    servers = list(PitrServer.objects.all())
    if not servers:
        return []
    name = name_on_server(database) if database else None
    incidents = in_bursts(each for each in find_incidents(servers, name) if not each.is_dismissed)
    recent = [each for each in incidents if not each.restored_at and each.time > timezone.now() - RECENT]
    if not with_routine:
        recent = [each for each in recent if each.is_open]
    if not recent:
        return []
    databases = [database] if database else visible_or_all(by, Database.objects.select_related("user"))
    by_server_and_name: dict[tuple[object, str], Database] = {}
    for each in sorted(databases, key=lambda each: each.created_at, reverse=True):
        server = server_covering(each, servers)
        if server:
            by_server_and_name[server.pk, name_on_server(each)] = each
    found: list[tuple[Database, Incident]] = []
    for incident in recent:
        affected = by_server_and_name.get((incident.point.server_id, incident.point.database_name))
        if affected:
            found.append((affected, incident))
    return found
