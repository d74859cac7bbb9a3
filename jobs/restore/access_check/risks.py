"""Decide which differences in access are risks.

Only a target that has tables is in use, and can lose or gain access. Any other is judged by the source.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain

from jobs.restore.access_check.compare import Change, Comparison
from jobs.restore.access_check.model import Policy
from jobs.restore.access_check.report import (
    HIDDEN_ROWS,
    NO_ROWS,
    describe_changes,
    describe_default,
    is_requested,
    logins_in,
)
from jobs.risks.found import FoundRisk
from pgbr.logs import escape_controls
from pgbr.postgres.dumpfiles.script.default_privileges import DefaultPrivilege
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, join_first

GAINED = "access-gained"
LOST = "access-lost"
DIFFERS = "access-differs"
MAX_DETAILS = 5
IN_REFRESH = "To keep the current access, end the refresh SQL with the statements on the job's page."


@dataclass
class _Evidence:
    """The gains or the losses of access: a phrase for each, and the logins and objects concerned."""

    details: list[str]
    objects: set[str]

    @classmethod
    def of(cls, changes: list[Change], about_rows: str) -> _Evidence:
        return cls(describe_changes(changes, about_rows), logins_in(changes))

    def add(self, what: str, objects: Iterable[object]) -> None:
        if names := sorted(map(str, objects)):
            self.details.append(f"{what} {format_names(names)}")
            self.objects.update(names)

    def as_risks(self, name: str, title: str, remedy: str = "") -> Iterator[FoundRisk]:
        if self.details:
            message = escape_controls(f"{title}: {join_first(self.details, MAX_DETAILS, '; ')}.")
            yield FoundRisk(name, message, sorted(self.objects), remedy=remedy)


def changed_access(found: Comparison, database: str) -> list[FoundRisk]:
    """Return the risks for the access that logins gain or lose to objects that the target has now."""
    if not found.before.tables:
        return []
    gained = _Evidence.of([gain for gain in found.gains if _has_existed(gain, found)], HIDDEN_ROWS)
    lost = _Evidence.of([loss for loss in found.losses if _has_existed(loss, found)], NO_ROWS)
    gained.add("another role runs", found.reowned_definers())
    gained.add("these views lose a security option:", {view for view, _ in found.lost_view_options()})
    wider, narrower = _sort_policies(found)
    gained.add("more rows may be visible, because these policies differ:", wider)
    lost.add("fewer rows are visible, because these policies differ:", narrower)
    if not found.is_refresh:  # A refresh copies the target's default privileges.
        for default, is_gain in _changed_defaults(found):
            evidence = gained if is_gain else lost
            verb = "will get" if is_gain else "will no longer get"
            evidence.details.append(describe_default(default, verb))
    remedy = IN_REFRESH if found.is_refresh else ""
    return [
        *gained.as_risks(GAINED, f'Logins gain access in "{database}"', remedy),
        *lost.as_risks(LOST, f'Logins lose access in "{database}"', remedy),
    ]


def _changed_defaults(found: Comparison) -> Iterator[tuple[DefaultPrivilege, bool]]:
    """Yield each default that begins or ends, and whether its grantee gains by that. One can also revoke."""
    for default in found.gained_defaults():
        yield default, default.added
    for default in found.lost_defaults():
        yield default, not default.added


def wrong_access(found: Comparison, flags: RestoreFlags, database: str) -> list[FoundRisk]:
    """Return the risk for added objects to which logins have other access than the options ask for."""
    if not found.before.tables and (found.is_refresh or not _asks_for_exact_copy(flags)):
        return []
    gains = []
    # A refresh gives new objects to the target's own roles on purpose.
    if flags.restores_privileges and flags.wants_owners and not found.is_refresh:
        gains = [gain for gain in found.gains if not _has_existed(gain, found)]
    losses = []
    for loss in found.losses:
        if loss.logins & found.roles.logins and not (_has_existed(loss, found) or is_requested(loss, flags)):
            losses.append(loss)
    where = f'the new objects in "{database}"'
    return [
        *_Evidence.of(gains, HIDDEN_ROWS).as_risks(DIFFERS, f"Logins have too much access to {where}"),
        *_Evidence.of(losses, NO_ROWS).as_risks(DIFFERS, f"Logins lack access to {where}"),
    ]


def _asks_for_exact_copy(flags: RestoreFlags) -> bool:
    """Return whether no option allows the owners, privileges or policies to differ from the source's."""
    may_omit = flags.no_policies or flags.accept_errors or not flags.restores_all_sections
    return flags.restores_owners and flags.requires_grantees and not may_omit


def as_damage(risks: list[FoundRisk]) -> list[FoundRisk]:
    """Return one risk for differences that the job has caused and cannot prevent, or none."""
    if not risks:
        return []
    objects = sorted(set(chain.from_iterable(risk.objects for risk in risks)))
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
