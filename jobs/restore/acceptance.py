"""Keep workers of 1.5.0, which check no risks, from running a job that can meet one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pgbr.postgres.options import NEEDS_NEW_WORKER
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES


def require_checks(options: Mapping[str, Any], mode: str) -> dict[str, Any]:
    """Return restore options that a worker of 1.5.0 refuses, if the job changes existing data or roles."""
    if mode in DESTRUCTIVE_MODES or options.get("missing_roles") == "create":
        return {**options, NEEDS_NEW_WORKER: True}
    return dict(options)
