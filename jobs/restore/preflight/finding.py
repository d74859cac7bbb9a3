"""The result type of the pre-flight checks and of doctor's checks, and its severity levels."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Literal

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

    @property
    def text(self) -> str:
        """The title, detail and remedy as one paragraph."""
        title = self.title if self.title.endswith((".", ":", "?")) else f"{self.title}."
        return " ".join(filter(None, [title, self.detail, self.remedy]))


class Forecast(Finding):
    """A finding that the job itself settles, and so does not repeat among its warnings."""


class LaterRows(Forecast):
    """A finding about the rows that were added after the source's time, which a restore removes."""
