"""The results of doctor checks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum


class Level(Enum):
    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"


@dataclass(frozen=True)
class Finding:
    """The result of one check.

    `subject` is the thing that was checked. `remedy` says how to fix it, and is empty if the check passed.
    """

    subject: str
    level: Level
    message: str
    remedy: str = ""

    def as_dict(self) -> dict[str, str]:
        return {
            "check": self.subject,
            "status": self.level.value,
            "message": self.message,
            "remedy": self.remedy,
        }


def ok(subject: str, message: str) -> Finding:
    return Finding(subject, Level.OK, message)


def warning(subject: str, message: str, remedy: str) -> Finding:
    return Finding(subject, Level.WARNING, message, remedy)


def failed(subject: str, message: str, remedy: str) -> Finding:
    return Finding(subject, Level.FAILED, message, remedy)


def merge_findings(subject: str, found: Sequence[Finding], ok_message: str) -> Finding:
    """Merge findings about one subject into one with the worst of their levels.

    If there are none, return a passed finding with the message `ok_message`.
    """
    if not found:
        return ok(subject, ok_message)
    worst = max((one.level for one in found), key=list(Level).index)
    remedies = dict.fromkeys(one.remedy for one in found)
    return Finding(subject, worst, " ".join(one.message for one in found), " ".join(remedies))
