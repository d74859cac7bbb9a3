"""A risk that pgbr has found in a particular database."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from jobs.risks.table import RISKS, Effect


@dataclass(frozen=True)
class FoundRisk:
    """An occurrence of the risk `name`.

    `message` has full sentences that say what was found, and no row values. `objects` are the tables or roles
    concerned, and `count` is the number of rows, or else of objects. `remedy` replaces that of the table.
    """

    name: str
    message: str
    objects: Sequence[str] = ()
    count: int = 0
    remedy: str = ""
    accepted: bool = False

    @classmethod
    def from_dict(cls, values: Mapping[str, Any]) -> FoundRisk:
        return cls(**{name: value for name, value in values.items() if name != "effect"})

    def as_dict(self) -> dict[str, Any]:
        """Return the risk as a job stores it, and as JSON shows it."""
        values = {"objects": list(self.objects), "count": self.count or len(self.objects)}
        return vars(self) | values | {"effect": self.effect.value, "remedy": self._remedy}

    @property
    def effect(self) -> Effect:
        return RISKS[self.name].effect

    @property
    def stops(self) -> bool:
        return self.effect == Effect.STOPS and not self.accepted

    @property
    def advice(self) -> str:
        """The remedy, with the option that accepts the risk if it stops the job."""
        if self.stops:
            return f"{self._remedy} To continue anyway, use `--accept {self.name}`."
        return self._remedy if self.effect == Effect.UNFINISHED else ""

    @property
    def text(self) -> str:
        return f"{self.message} {self.advice}".rstrip()

    @property
    def _remedy(self) -> str:
        return self.remedy or RISKS[self.name].remedy
