"""The result type of the pre-flight checks and of doctor's checks, and its severity levels."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Literal

from jobs.risks.found import FoundRisk
from jobs.runtime.risk_log import RiskLog

LevelName = Literal["stop", "warn", "ok"]


class Level(StrEnum):
    """The levels, best first. Each is equal to its `LevelName`."""

    OK = "ok"
    WARNING = "warn"
    FAILED = "stop"


@dataclass(frozen=True)
class Finding:
    """One result of a check. The level "stop" prevents the restore, or fails doctor.

    `title` says what was found and on which object, `detail` why it matters and `remedy` what to do. All are
    full sentences, but the title has no final period. In doctor, the title is the check's name.
    """

    level: Level | LevelName
    title: str
    detail: str = ""
    remedy: str = ""
    risk: FoundRisk | None = None

    @classmethod
    def of_risk(cls, risk: FoundRisk) -> Finding:
        """Return the finding that shows a risk. It blocks the job if the risk stops it."""
        return cls("stop" if risk.stops else "warn", risk.message, remedy=risk.advice, risk=risk)

    def accepting(self, names: Collection[str]) -> Finding:
        """Return the finding as it is for a user who accepts these risks."""
        if self.risk and self.risk.name in names:
            return Finding.of_risk(replace(self.risk, accepted=True))
        return self

    @property
    def text(self) -> str:
        """The title, detail and remedy as one paragraph."""
        title = self.title if self.title.endswith((".", ":", "?")) else f"{self.title}."
        return " ".join(filter(None, [title, self.detail, self.remedy]))


class Forecast(Finding):
    """A finding that the job itself settles, and so does not repeat among its warnings."""


class PossibleFailure(Forecast):
    """A finding that the load may fail. If it does, the job repeats the finding and its advice."""


class Shortfall(Finding):
    """A finding about a step that the job leaves to the user, so that it is unfinished."""


class Unchecked(Finding):
    """A finding about a harm that pgbr cannot check for. A job has one note for all of them."""


class LaterRows(Forecast):
    """A finding about the rows that were added after the source's time, which a restore removes."""


def record_risks(findings: Iterable[Finding], log: RiskLog) -> list[Finding]:
    """Move the risks among a worker's findings to the job's log, and return the other findings."""
    others = []
    for finding in findings:
        if finding.risk:
            log.add(finding.risk)
        else:
            others.append(finding)
    return others
