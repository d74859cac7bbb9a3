"""What a new job stores about risks: those that its user accepts, and that its worker must check them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from jobs.risks.table import read_accepted
from pgbr.postgres.restore.flags import NEEDS_NEW_WORKER
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES


def accepted_risks(names: Iterable[str]) -> dict[str, Any]:
    """Return the entry for a payload and the audit log, if any. Raise `InvalidValue` for an unknown name."""
    accepted = read_accepted(names)
    return {"accept": accepted} if accepted else {}


def require_checks(options: Mapping[str, Any], mode: str) -> dict[str, Any]:
    """Return restore options that a worker of 1.5.0 refuses, if the job changes existing data or roles."""
    if mode in DESTRUCTIVE_MODES or options.get("missing_roles") == "create":
        return {**options, NEEDS_NEW_WORKER: True}
    return dict(options)
