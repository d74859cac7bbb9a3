"""Marking a drop or a large change as routine, and taking that back. Both are for superusers, and audited."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import record_action
from jobs.alarms.incidents import Incident, find_incidents
from jobs.errors import NotFound, ServiceError
from jobs.models import PitrServer, RoutineRule
from jobs.pitr.servers import require_superuser
from pgbr.invocation import command


def rules_of(server: PitrServer) -> list[RoutineRule]:
    return list(RoutineRule.objects.filter(server=server).order_by("pk"))


@transaction.atomic
def mark_routine(server: PitrServer, change_id: str, *, by: User) -> list[RoutineRule]:
    """Save and return a rule for each table and kind of change of a transaction or a recovery point."""
    require_superuser(by)
    incident = _find_incident(server, change_id.strip().upper())
    if not incident.can_be_routine:
        raise ServiceError(
            f"The transaction {incident.id} cannot be marked as routine, because it altered a table or its "
            "row counts are incomplete. Its alarm ends after 24 hours."
        )
    rules = []
    for part in incident.parts:
        for change, size in part.footprint.sizes.items():
            smallest, largest = change.sizes_like(size)
            rule, is_new = RoutineRule.objects.get_or_create(
                server=server,
                database_name=incident.point.database_name,
                object_name=part.footprint.rule_for(change).object_name,
                kind=change.kind,
                min_size=smallest,
                max_size=largest,
            )
            if is_new:
                record_action(by, "mark routine", server, rule=str(rule))
            rules.append(rule)
    return rules


@transaction.atomic
def remove_rule(server: PitrServer, rule_id: str, *, by: User) -> RoutineRule:
    """Delete a rule and return it, or raise `NotFound`."""
    require_superuser(by)
    for rule in rules_of(server):
        if str(rule.pk) == rule_id:
            RoutineRule.objects.filter(pk=rule.pk).delete()
            record_action(by, "unmark routine", server, rule=str(rule))
            return rule
    raise NotFound(f"{server.name!r} has no routine rule with this ID. It may have been removed already.")


def _find_incident(server: PitrServer, change_id: str) -> Incident:
    for incident in find_incidents([server]):
        ids = [part.id for part in incident.parts] + [point.public_id for point in incident.points]
        if change_id in ids:
            return incident
    raise NotFound(
        f"{server.name!r} has no recent drop or large change with this ID. `{command('pitr points')}` and "
        f"`{command('pitr transactions')}` list the IDs."
    )
