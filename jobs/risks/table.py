"""Every risk, with its name, meaning and remedy. The manual's list is generated from this."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from jobs.errors import InvalidValue
from jobs.risks import of_others, of_repairs, of_restores

ACCEPT_HELP = "Go ahead although the job has this risk. A job that stops names its risks."
RISKS = {risk.name: risk for risk in (*of_restores.ROWS, *of_repairs.ROWS, *of_others.ROWS)}


def read_accepted(names: Iterable[str]) -> list[str]:
    """Return the names of the risks that a user accepts, sorted. Raise `InvalidValue` for an unknown one."""
    accepted = sorted(set(names))
    if not RISKS.keys() >= set(accepted):
        raise InvalidValue("accept", f"`--accept` takes the name of a risk: {', '.join(sorted(RISKS))}.")
    return accepted


def accepted_risks(names: Iterable[str]) -> dict[str, Any]:
    """Return the entry for a payload and the audit log, if any. Raise `InvalidValue` for an unknown name."""
    accepted = read_accepted(names)
    return {"accept": accepted} if accepted else {}
