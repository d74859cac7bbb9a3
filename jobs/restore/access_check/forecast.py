"""Predict from an archive how a restore changes the access to the target's objects, before it is loaded.

A prediction blocks the job, so it leaves out what the archive alone does not decide. The worker compares the
loaded database in any case.
"""

from __future__ import annotations

from dataclasses import replace

from jobs.restore.access_check.compare import Comparison, resolve_roles
from jobs.restore.access_check.live import read_access, read_roles
from jobs.restore.access_check.model import PUBLIC_SCHEMA, DatabaseAccess, Name
from jobs.restore.access_check.recorded import RecordedAccess
from jobs.restore.access_check.risks import changed_access
from jobs.restore.plan import RestorePlan
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.database_settings import read_settings
from pgbr.postgres.dumpfiles.archive.columns import columns_of
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.role_plan import RolePlan


def forecast_access(
    inside: Session,
    scope: Toc,
    facts: TargetFacts,
    flags: RestoreFlags,
    plan: RestorePlan,
    new_roles: RolePlan | None,
) -> list[FoundRisk]:
    """Return the risks of a restore that replaces the target, or recreates its objects in `scope`."""
    try:
        before = read_access(inside)
        roles = read_roles(inside)
        settings = read_settings(inside, facts.name)
    except QueryFailed:  # For example, a table is locked.
        return []
    suspends_defaults = plan.source_privileges and plan.single_transaction
    if settings is None or (before.defaults and not (plan.via_swap or suspends_defaults)):
        return []
    after = _predict(scope, before, facts, flags, via_swap=plan.via_swap)
    for side in (before, after):
        side.add_database(settings)
    for membership in new_roles.memberships if new_roles else ():
        roles.memberships[membership.member, membership.group] = membership
    logins = resolve_roles(roles)
    comparison = Comparison(after, before, DatabaseAccess(), logins, logins, {facts.user, flags.role})
    return changed_access(comparison, facts.name)


def _predict(
    scope: Toc, before: DatabaseAccess, facts: TargetFacts, flags: RestoreFlags, *, via_swap: bool
) -> DatabaseAccess:
    """Return the rules that the objects in `before` get from the archive's entries in `scope`."""
    entries = []
    for entry in scope.entries:
        keeps_owner = flags.restores_owners or (flags.wants_owners and entry.owner in facts.assumable)
        entries.append(entry if keeps_owner else replace(entry, owner=flags.role or facts.user))
    recorded = RecordedAccess()
    recorded.read_archive(replace(scope, entries=tuple(entries)))
    recreated = {}
    for name, rules in before.objects.items():
        # The schema public is never recreated, and neither is an object that the role cannot drop.
        if name != PUBLIC_SCHEMA and (via_swap or rules.owner in facts.assumable):
            recreated[name] = rules
    after = recorded.of_objects_in(DatabaseAccess(recreated))
    after.defaults = before.defaults
    after.columns = {name: [] for name in after.tables}
    for entry in scope.entries:
        name = Name(entry.schema, entry.name)
        if entry.kind != "TABLE" or name not in after.columns:
            continue
        if any(right.column for _, right in before.objects[name].grants | after.objects[name].grants):
            after.columns[name] = [column.name for column in columns_of(scope, entry)]
    for view, option in before.view_options:  # A view in a cycle gets its options from a later entry.
        if any(option in entry.definition and view.item in entry.name for entry in scope.entries):
            after.view_options.add((view, option))
    after.adopt_spelling(before)
    return after
