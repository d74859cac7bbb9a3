"""The warnings that leave a job unfinished, because the user must do what the job could not."""

from __future__ import annotations

from collections.abc import Iterable

from jobs.risks.found import FoundRisk
from jobs.runtime.risk_log import RiskLog
from pgbr.util.text import join_first

MAX_SHOWN = 5


class StepLeft(str):
    """Such a warning. Its first sentence says what is left, and the others how to do it."""

    __slots__ = ()


def record_steps_left(warnings: Iterable[str], risks: RiskLog) -> None:
    left = [warning for warning in warnings if isinstance(warning, StepLeft)]
    if steps := [warning.partition(". ")[0].rstrip(".") for warning in left]:
        risks.add(FoundRisk("steps-left", f"{join_first(steps, MAX_SHOWN, '. ')}.", count=len(steps)))
