"""The result type of the pre-flight checks, and its severity levels."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Level = Literal["stop", "warn", "ok"]


@dataclass(frozen=True)
class Finding:
    """One result of a pre-flight check. The level "stop" prevents the restore.

    `title` says what was found and on which object, `detail` why it matters and `remedy` what to do. All are
    full sentences, but the title has no final period.
    """

    level: Level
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
