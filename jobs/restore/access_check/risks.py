"""Decide which differences in access are risks.

Only a target that has tables is in use, and can lose or gain access. Any other is judged by the source.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace

from jobs.restore.access_check.compare import Change, Comparison
from jobs.restore.access_check.model import Policy
from jobs.restore.access_check.report import (
    HIDDEN_ROWS,
    NO_ROWS,
    describe_changes,
    describe_default,
    is_requested,
)
from jobs.risks.found import FoundRisk
from pgbr.logs import escape_controls
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, join_first

GAINED, LOST, DIFFERS = "access-gained", "access-lost", "access-differs"
MAX_DETAILS = 5
NO_LONGER = "will no longer get"
IN_REFRESH = "To keep the current access, end the refresh SQL with the statements on the job's page."


@dataclass
class _Evidence:
    """The gains or the losses of access: a phrase for each, and the logins and objects concerned."""

    about_rows: str
    details: list[str] = field(default_factory=list)
    objects: set[str] = field(default_factory=set)

    def add_changes(self, changes: list[Change]) -> None:
        lines = describe_changes(changes, set(), self.about_rows)
        self.details += [line.removeprefix("- ").removesuffix(".") for line in lines]
        for change in changes:
            self.objects.update(change.logins)

    def add(self, what: str, objects: Iterable[object]) -> None:
        if names := sorted(map(str, objects)):
            self.details.append(f"{what} {format_names(names)}")
            self.objects.update(names)

    def as_risks(self, name: str, title: str) -> Iterator[FoundRisk]:
        if self.details:
            message = escape_controls(f"{title}: {join_first(self.details, MAX_DETAILS, '; ')}.")
            yield FoundRisk(name, message, sorted(self.objects))


def changed_access(found: Comparison, database: str) -> list[FoundRisk]:
    """Return the risks for the access that logins gain or lose to objects that the target has now."""
    if not found.before.tables:
        return []
    gained, lost = _Evidence(HIDDEN_ROWS), _Evidence(NO_ROWS)
    gained.add_changes([change for change in found.gains if _has_existed(change, found)])
    lost.add_changes([change for change in found.losses if _has_existed(change, found)])
    gained.add("another role runs", found.reowned_definers())
    gained.add("these views lose a security option:", {view for view, _ in found.lost_view_options()})
    wider, narrower = _sort_policies(found)
    gained.add("more rows may be visible, because these policies differ:", wider)
    lost.add("fewer rows are visible, because these policies differ:", narrower)
    if not found.is_refresh:  # A refresh copies the target's default privileges.
        _add_defaults(found, gained, lost)
    risks = [
        *gained.as_risks(GAINED, f'Logins gain access in "{database}"'),
        *lost.as_risks(LOST, f'Logins lose access in "{database}"'),
    ]
    return [replace(risk, remedy=IN_REFRESH) for risk in risks] if found.is_refresh else risks


def _add_defaults(found: Comparison, gained: _Evidence, lost: _Evidence) -> None:
    for default in found.gained_defaults():
        evidence = gained if default.added else lost
        evidence.details.append(describe_default(default, "will get" if default.added else NO_LONGER))
    for default in found.lost_defaults():
        evidence = lost if default.added else gained
        evidence.details.append(describe_default(default, NO_LONGER if default.added else "will get"))


def wrong_access(found: Comparison, flags: RestoreFlags, database: str) -> list[FoundRisk]:
    """Return the risk for added objects to which logins have other access than the options ask for."""
    if not found.before.tables and (found.is_refresh or not _asks_for_exact_copy(flags)):
        return []
    gained, lost = _Evidence(HIDDEN_ROWS), _Evidence(NO_ROWS)
    # A refresh gives new objects to the target's own roles on purpose.
    if flags.restores_privileges and flags.wants_owners and not found.is_refresh:
        gained.add_changes([change for change in found.gains if not _has_existed(change, found)])
    losses = []
    for loss in found.losses:
        if loss.logins & found.roles.logins and not (_has_existed(loss, found) or is_requested(loss, flags)):
            losses.append(loss)
    lost.add_changes(losses)
    return [
        *gained.as_risks(DIFFERS, f'Logins have too much access to the new objects in "{database}"'),
        *lost.as_risks(DIFFERS, f'Logins lack access to the new objects in "{database}"'),
    ]


def _asks_for_exact_copy(flags: RestoreFlags) -> bool:
    """Return whether no option allows the owners, privileges or policies to differ from the source's."""
    may_omit = flags.no_policies or flags.accept_errors or not flags.restores_all_sections
    return flags.restores_owners and flags.requires_grantees and not may_omit


def as_damage(risks: list[FoundRisk]) -> list[FoundRisk]:
    """Return one risk for differences that the job has caused and cannot prevent, or none."""
    if not risks:
        return []
    objects = sorted({name for risk in risks for name in risk.objects})
    return [FoundRisk(DIFFERS, " ".join(risk.message for risk in risks), objects)]


def _has_existed(change: Change, found: Comparison) -> bool:
    if column := change.right.column:
        return any(column in found.before.columns.get(name, ()) for name in change.names)
    return any(name in found.before.objects for name in change.names)


def _sort_policies(found: Comparison) -> tuple[list[Policy], list[Policy]]:
    """Return the differing policies that may show more rows, and those that show fewer.

    A table whose row security is turned on or off is among the comparison's gains and losses.
    """
    wider: list[Policy] = []
    narrower: list[Policy] = []
    for policy in found.replaced_policies():
        if found.keeps_row_security(policy.table):
            is_dropped = policy.name not in found.after.policies.get(policy.table, {})
            (narrower if is_dropped and policy.is_permissive else wider).append(policy)
    for policy in found.returning_policies():
        (wider if policy.is_permissive else narrower).append(policy)
    return wider, narrower
