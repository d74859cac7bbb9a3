"""The risks that a running job has found, and the decision whether it may continue."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from jobs.risks.found import FoundRisk
from jobs.runtime.interface import JobFailed


class RiskStop(JobFailed):
    """The job would do harm that its user has not accepted."""


class RiskLog:
    """The risks of one attempt of a job. The worker saves them with the job's result, even a failure."""

    def __init__(self, accepted: Collection[str] = ()) -> None:
        self.accepted = frozenset(accepted)
        self.found: dict[str, FoundRisk] = {}

    def add(self, *risks: FoundRisk) -> None:
        """Record risks. Each replaces an earlier one of its name, because a later check knows more."""
        for risk in risks:
            self.found[risk.name] = replace(risk, accepted=risk.accepted or risk.name in self.accepted)

    def discard(self, *names: str) -> None:
        """Forget these risks, before they are looked for again."""
        for name in names:
            self.found.pop(name, None)

    def decide(self) -> None:
        """Raise `RiskStop` if a recorded risk stops the job. Call this before a swap or a commit."""
        if stopping := [risk.text for risk in self.found.values() if risk.stops]:
            raise RiskStop("\n".join(stopping))

    def columns(self) -> dict[str, Any]:
        """Return the history row's column. If nothing was found, an earlier attempt's value stays."""
        return {"risks": [risk.as_dict() for risk in self.found.values()]} if self.found else {}
