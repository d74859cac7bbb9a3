"""The warnings about what the user must do because the job could not: steps to finish, and harms to check."""

from __future__ import annotations

from collections.abc import Iterable

from jobs.risks.found import FoundRisk
from jobs.runtime.risk_log import RiskLog
from jobs.runtime.summaries import UNCHECKED_PREFIX
from pgbr.util.text import join_first

MAX_SHOWN = 5


class StepLeft(str):
    """A warning that leaves a job unfinished. Its first sentence says what is left, the others what to do."""

    __slots__ = ()


def record_steps_left(warnings: Iterable[str], risks: RiskLog) -> None:
    left = [warning for warning in warnings if isinstance(warning, StepLeft)]
    if steps := [warning.partition(". ")[0].rstrip(".") for warning in left]:
        risks.add(FoundRisk("steps-left", f"{join_first(steps, MAX_SHOWN, '. ')}.", count=len(steps)))


def note_unchecked(warnings: list[str], harms: Iterable[str]) -> None:
    """Add harms that pgbr cannot check for to the one note that a job's warnings have for them."""
    for harm in harms:
        for position, warning in enumerate(warnings):
            if warning.startswith(UNCHECKED_PREFIX):
                warnings[position] = f"{warning} {harm}"
                break
        else:
            warnings.append(UNCHECKED_PREFIX + harm)
