"""Running the pre-flight checks of a proposal's job, so that only one that passes is recommended."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from django.contrib.auth.models import User
from django.utils import timezone

from dashboard.pages.common.views import USER_ERRORS
from dashboard.pages.pitr.recovery_form import name_at
from dashboard.pages.pitr.time_form import has_wal_without_key
from jobs.catalog.encryption import needs_private_key
from jobs.guide.failures import failed_attempt, was_interrupted
from jobs.guide.proposal import Proposal
from jobs.models import BackupJob, Database, PitrServer, RestoreJob
from jobs.pitr.recovery.latest import Moment
from jobs.pitr.servers import name_on_server
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import NOW, State
from jobs.requests import build, repair
from jobs.requests.approval import AnyOrder, check_order

PREVIEW_DECIDES = "The pre-flight checks pass. Only the preview can show whether the old rows fit."
REPLAY_DECIDES = "The pre-flight checks pass. Only the replay can show whether the old rows fit these tables."
PASSED = "The pre-flight checks pass."
NOT_YET = "They run on the next page, which asks for more."


@dataclass(frozen=True)
class Verdict:
    """What is known about a proposal's job. It cannot be recommended with a `problem`."""

    summary: str = ""
    problem: str = ""
    failed: RestoreJob | None = None


@dataclass(frozen=True)
class Checker:
    """Checks the proposals for the database `source`, with the orders that their forms would submit.

    The next way often loses more, so a failed job leads to it only if the user `wants_next_way`.
    """

    source: Database
    server: PitrServer | None
    target: Database
    by: User
    creates_roles: bool
    wants_next_way: bool

    def first_that_passes(self, proposals: Sequence[Proposal]) -> tuple[Proposal | None, dict[int, Verdict]]:
        """Return the first proposal, or the next way if that fails, and the verdicts by position."""
        verdicts = {}
        for place, proposal in enumerate(proposals):
            if place and not proposal.can_replace(proposals[0]):
                continue
            failed = failed_attempt(proposal, self.target, by=self.by)
            if failed and self.wants_next_way and not was_interrupted(failed):
                verdicts[place] = Verdict(failed=failed)
                continue
            verdicts[place] = replace(self._verdict(proposal), failed=failed)
            if not verdicts[place].problem:
                return proposal, verdicts
        return None, verdicts

    def _verdict(self, proposal: Proposal) -> Verdict:
        if self._needs_input(proposal):
            return Verdict(NOT_YET)
        try:
            checked = check_order(self._order(proposal), by=self.by)
        except USER_ERRORS as error:
            return Verdict(problem=str(error))
        if checked.is_blocked:
            return Verdict(problem=checked.result.refusal)
        if checked.risks:
            return Verdict(" ".join(risk.message for risk in checked.risks))
        if proposal.job == "repair":
            return Verdict(PREVIEW_DECIDES)
        return Verdict(REPLAY_DECIDES if proposal.job == "recovery" and proposal.tables else PASSED)

    def _needs_input(self, proposal: Proposal) -> bool:
        if proposal.job == "migration":
            return False
        if proposal.job == "repair" and not proposal.can_preview:
            return True
        if proposal.until is None or (proposal.mode == "existing" and not proposal.tables):
            return True
        if proposal.backup:
            return needs_private_key(proposal.backup)
        return self.server is None or has_wal_without_key(self.server)

    def _order(self, proposal: Proposal) -> AnyOrder:
        if proposal.job == "repair":
            return self._with_end(self._repair(proposal), proposal.period_end)
        options: dict[str, object] = {"tables": list(proposal.tables)}
        if self.creates_roles:
            options["missing_roles"] = "create"
        name = name_at(name_on_server(self.source), timezone.now()) if proposal.mode == "new" else None
        choices = build.read_choices(name, proposal.mode, options)
        if proposal.backup:
            return build.build_restore(proposal.backup, self.target, choices)
        if proposal.job == "migration" or self.server is None:
            return build.build_migration(self.source, self.target, choices, {}, staged=False, by=self.by)
        return build.build_recovery(
            self.server,
            self.target,
            choices,
            named=self.server.name,
            source_database=name_on_server(self.source),
            moment=None if proposal.point else _moment(proposal),
            before=proposal.point.public_id if proposal.point else None,
            by=self.by,
            notify=_ignore,
        )

    def _repair(self, proposal: Proposal) -> RepairOrder:
        choices = repair.read_repair_choices(preview=True, tables=proposal.tables, columns=proposal.columns)
        if proposal.backup:
            return repair.build_backup_repair(proposal.backup, self.target, choices)
        assert self.server is not None  # noqa: S101  # Any other source is in its WAL.
        if proposal.transaction:
            return repair.build_revert(self.server, self.target, choices, proposal.transaction, by=self.by)
        return repair.build_time_repair(
            self.server,
            self.target,
            choices,
            named=self.server.name,
            source_database=name_on_server(self.source),
            moment=_moment(proposal),
            by=self.by,
            notify=_ignore,
        )

    def _with_end(self, order: RepairOrder, end: str | datetime) -> RepairOrder:
        if isinstance(end, datetime):
            return repair.until_state(order, State(at=end))
        if end == NOW:
            return repair.until_state(order, State())
        return repair.until_state(order, State(BackupJob.objects.get(pk=end))) if end else order


def _moment(proposal: Proposal) -> Moment:
    return Moment(datetime.fromisoformat(proposal.time))


def _ignore(notice: str) -> None:
    """The proposal's form shows its notices."""
