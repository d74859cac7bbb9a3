"""Check an order, and enqueue it if nothing blocks it and the user has confirmed any loss of data."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from uuid import UUID

from django.contrib.auth.models import User

from jobs.errors import Conflict, ServiceError
from jobs.migrate.check import check_migration
from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.pitr.recovery.enqueue import RecoveryOrder, check_recovery, enqueue_recovery
from jobs.repair.enqueue import check_repair, enqueue_repair
from jobs.repair.orders.order import RepairOrder
from jobs.restore.check import CheckResult, check_restore
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.restore.preflight.run import is_blocked, sort_by_severity
from jobs.restore.sequence_check import NOTHING_TO_ADVANCE
from jobs.risks.found import FoundRisk
from jobs.runtime.acceptance import read_accepted
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES
from pgbr.util.text import format_bytes, pluralize

AnyOrder = RestoreOrder | MigrationOrder | RecoveryOrder | RepairOrder


class Blocked(Conflict):
    """The pre-flight check blocks the job. The message lists every blocker with its remedy."""


class NotConfirmed(ServiceError):
    """The job would change existing data, and the user has not repeated the target's name."""


@dataclass(frozen=True)
class Checked[Order: AnyOrder]:
    """An order that has been through the pre-flight check. Its mode is "" only if no default is safe."""

    order: Order
    result: CheckResult
    by: User

    @property
    def needs_confirmation(self) -> bool:
        return self.order.mode in DESTRUCTIVE_MODES

    @property
    def target(self) -> str:
        """The target's name and host, with its size if it exists."""
        target, facts = f"{self.order.target_name} at {self.result.host}", self.result.facts
        if not facts.exists:
            return target
        size = "-" if facts.size_bytes is None else format_bytes(facts.size_bytes)
        return f"{target} ({size}, {pluralize(facts.tables, 'table')})"

    @property
    def risks(self) -> list[FoundRisk]:
        """The risks that the check has found and the user has not accepted."""
        found = (finding.risk for finding in self.result.findings)
        return [risk for risk in found if risk and not risk.accepted]

    @property
    def is_blocked(self) -> bool:
        """Whether the job cannot start even if the user accepts its risks."""
        return is_blocked(self.result.findings)

    def accepting(self, names: Iterable[str]) -> Checked[Order]:
        """Return this order with further accepted risks. Raise `InvalidValue` for an unknown name."""
        accepted = read_accepted([*self.order.accept, *names])
        findings = [finding.accepting(accepted) for finding in self.result.findings]
        return Checked(replace(self.order, accept=accepted), replace(self.result, findings=findings), self.by)

    def approve(self, confirm: str | None) -> None:
        """Raise `Blocked`, or `NotConfirmed` if the mode is destructive and `confirm` is not the target."""
        if self.result.stops:
            raise Blocked(self.result.refusal)
        if self.needs_confirmation and confirm != self.order.target_name:
            effect = f". {self.order.effect}" if isinstance(self.order, RepairOrder) else ""
            raise NotConfirmed(f"{self.target} will be {DESTRUCTIVE_MODES[self.order.mode]}{effect}")

    def enqueue(self, confirm: str | None) -> UUID:
        """Approve and enqueue the order, and return the job's id."""
        self.approve(confirm)
        order: AnyOrder = self.order
        if isinstance(order, RestoreOrder):
            return enqueue_restore(order, by=self.by)
        if isinstance(order, MigrationOrder):
            return enqueue_migration(order, by=self.by)
        if isinstance(order, RepairOrder):
            return enqueue_repair(order, by=self.by)
        return enqueue_recovery(order, by=self.by)


def check_order[Order: AnyOrder](order: Order, *, by: User) -> Checked[Order]:
    """Run the pre-flight check, which can take a minute, and set the default mode if the order has none."""
    result = _run_check(order, by)
    mode = order.mode or result.suggested_mode
    flags = order.restore_flags if isinstance(order, MigrationOrder) else order.flags
    if flags.get("advance_sequences") and mode in ("new", "empty"):  # The user asked for it.
        result = replace(result, findings=sort_by_severity([*result.findings, NOTHING_TO_ADVANCE]))
    return Checked(replace(order, mode=mode), result, by).accepting(())


def _run_check(order: AnyOrder, by: User) -> CheckResult:
    if isinstance(order, RestoreOrder):
        return check_restore(order, by=by)
    if isinstance(order, MigrationOrder):
        return check_migration(order, by=by)
    if isinstance(order, RepairOrder):
        return check_repair(order, by=by)
    return check_recovery(order, by=by)
