"""The declaration of a kind of risk."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Effect(StrEnum):
    """What a risk does to a job whose user has not accepted it."""

    STOPS = "stops"
    UNFINISHED = "unfinished"


@dataclass(frozen=True)
class Risk:
    """A kind of harm. `meaning` describes it in the manual, and `remedy` says how to avoid or repair it."""

    name: str
    effect: Effect
    meaning: str
    remedy: str
    stops_refreshes: bool = False  # If so, the form of a schedule offers to accept it.
