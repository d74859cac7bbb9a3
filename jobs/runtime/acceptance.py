"""The risks that a user accepts for a job, and the marker for workers of 1.5.0, which check none."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from jobs.errors import Conflict, InvalidValue
from jobs.risks.found import FoundRisk
from jobs.risks.table import RISKS
from pgbr.postgres.options import NEEDS_NEW_WORKER
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES


def require_checks(options: Mapping[str, Any], mode: str) -> dict[str, Any]:
    """Return restore options that a worker of 1.5.0 refuses, if the job changes existing data or roles."""
    if mode in DESTRUCTIVE_MODES or options.get("missing_roles") == "create":
        return {**options, NEEDS_NEW_WORKER: True}
    return dict(options)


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


class RisksNotAccepted(Conflict):
    """An Undo or Redo has changed nothing, because some of its `risks` stop it."""

    def __init__(self, risks: list[FoundRisk]) -> None:
        super().__init__(" ".join([*(risk.text for risk in risks if risk.stops), "Nothing was changed."]))
        self.risks = risks
