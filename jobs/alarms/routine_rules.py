"""Dismissing an alarm, and adding or removing a rule for routine changes. Superusers do this, audited."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.alarms.bursts import in_bursts
from jobs.alarms.incidents import Incident, find_incidents
from jobs.errors import NotFound, ServiceError
from jobs.models import LargeTransaction, PitrServer, RecoveryPoint, RoutineRule
from jobs.pitr.servers import require_superuser
from pgbr.invocation import command


def rules_of(server: PitrServer) -> list[RoutineRule]:
    return list(RoutineRule.objects.filter(server=server).order_by("pk"))


@transaction.atomic
def mark_routine(server: PitrServer, change_id: str, *, by: User) -> list[RoutineRule]:
    """Save and return a rule for each table and kind of change of a transaction or a recovery point."""
    require_superuser(by)
    incident = _find_incident(server, find_incidents([server]), change_id)
    if not incident.can_be_routine:
        raise ServiceError(
            f"The transaction {incident.id} cannot be marked as routine, because it altered a table or its "
            "row counts are incomplete. You can dismiss its alarm instead."
        )
    rules = []
    for part in incident.parts:
        for change, size in part.footprint.sizes.items():
            smallest, largest = change.sizes_like(size)
            named = part.footprint.rule_for(change)
            rule, is_changed = RoutineRule.objects.select_for_update().get_or_create(
                server=server,
                database_name=incident.point.database_name,
                object_name=named.object_name,
                kind=change.kind,
                min_size=smallest,
                max_size=largest,
            )
            if named != change:
                is_changed |= _add_inserts(rule, size, part.footprint.reloaded)
            if is_changed:
                record_action(by, "mark routine", server, rule=str(rule))
            rules.append(rule)
    return rules


@transaction.atomic
def dismiss_alarm(server: PitrServer, change_id: str, *, by: User) -> Incident:
    """End the alarm of one incident. A later change of the same kind raises another."""
    require_superuser(by)
    incident = _find_incident(server, in_bursts(find_incidents([server])), change_id)
    same = {"server": server, "timeline": incident.point.timeline}
    positions = [member.point.stop_lsn for member in incident.members]
    RecoveryPoint.objects.filter(**same, stop_lsn__in=positions).update(dismissed_at=Now())
    LargeTransaction.objects.filter(**same, commit_lsn__in=positions).update(dismissed_at=Now())
    record_action(by, "dismiss alarm", server, change=incident.id)
    return incident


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


def _add_inserts(rule: RoutineRule, deleted: int, reloaded: dict[str, int]) -> bool:
    """Let a locked rule accept these inserts, and return whether it changed."""
    # A rule from 1.4.0 for the same change accepts any inserts, and would hide what this one catches.
    lenient = RoutineRule.objects.filter(
        server_id=rule.server_id,
        database_name=rule.database_name,
        object_name=rule.object_name,
        kind=rule.kind,
        min_size__lte=deleted,
        max_size__gte=deleted,
        inserts__isnull=True,
    )
    lenient.update(inserts=[reloaded])
    if reloaded in (rule.inserts or []):
        return False
    rule.inserts = [*(rule.inserts or []), reloaded]
    rule.save(update_fields=["inserts"])
    return True


def _find_incident(server: PitrServer, incidents: list[Incident], change_id: str) -> Incident:
    for incident in incidents:
        if incident.has_id(change_id.strip().upper()):
            return incident
    raise NotFound(
        f"{server.name!r} has no recent drop or large change with this ID. `{command('pitr points')}` and "
        f"`{command('pitr transactions')}` list the IDs."
    )
