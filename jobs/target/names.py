"""Names for temporary databases and for databases that a restore or an undo has replaced."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from itertools import count
from uuid import UUID

MAX_NAME_BYTES = 63  # PostgreSQL's limit for a name, in bytes (NAMEDATALEN - 1)
PREFIX = "pgbr_"
# These regular expressions are also valid in PostgreSQL.
TEMPORARY_NAME = PREFIX + "[0-9a-f]{32}_[0-9a-f]{8}"
REPLACED_AT = "_[0-9]{8}_[0-9]{6}(_[0-9]+)?$"
OWN_NAME = f"^{TEMPORARY_NAME}$|_(before|undone){REPLACED_AT}"


def name_problem(name: str) -> str:
    """Return a sentence that explains why a database name is invalid, or "" if it is valid."""
    if name and name.isprintable() and len(name.encode()) <= MAX_NAME_BYTES:
        return ""
    return f"A database name must be 1 to {MAX_NAME_BYTES} bytes of printable characters."


def temporary_database_name(job_id: UUID, claim_id: UUID) -> str:
    """Return the name of the temporary database for one attempt of a job.

    The prefix depends only on the job, so `drop_leftovers` finds the databases of all attempts.
    """
    return f"{temporary_prefix(job_id)}{claim_id.hex[:8]}"


def temporary_prefix(job_id: UUID) -> str:
    return f"{PREFIX}{job_id.hex}_"


def is_temporary_name(name: str) -> bool:
    """Return whether the name has the format that `temporary_database_name` generates."""
    return re.fullmatch(TEMPORARY_NAME, name) is not None


def replaced_name(name: str, label: str, moment: datetime, is_taken: Callable[[str], bool]) -> str:
    """Return an unused name for a replaced database, such as "shop_before_20260102_030405".

    `label` is "before" for a database that a restore replaced, or "undone". Long names are truncated. A
    second name within the same second ends in "_2".
    """
    base = f"_{label}_{moment:%Y%m%d_%H%M%S}"
    suffixes = (f"{base}_{number}" if number > 1 else base for number in count(1))
    names = (name.encode()[: MAX_NAME_BYTES - len(end)].decode(errors="ignore") + end for end in suffixes)
    return next(free for free in names if not is_taken(free))


def is_replaced_name(name: str, label: str) -> bool:
    """Return whether the name has the format that `replaced_name` generates for `label`."""
    return re.search(f"_{label}{REPLACED_AT}", name) is not None


def is_own_name(name: str) -> bool:
    """Return whether a job or an undo may rename or drop this database at any time."""
    return re.search(OWN_NAME, name) is not None
