"""The risks that a user accepts for a new job, as its payload and the audit log record them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from jobs.risks.table import read_accepted


def accepted_risks(names: Iterable[str]) -> dict[str, Any]:
    """Return the entry with these names, if there are any. Raise `InvalidValue` for an unknown one."""
    accepted = read_accepted(names)
    return {"accept": accepted} if accepted else {}
