"""Helpers for reading a job's payload, which is untrusted JSON."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from jobs.runtime.interface import JobFailed


def parse_uuid(payload: dict[str, Any], key: str) -> UUID:
    """Return payload[key] as a UUID. Raise `JobFailed` if it is missing or invalid."""
    try:
        return UUID(str(payload[key]))
    except KeyError, ValueError:
        raise JobFailed(f"The job's payload has no valid {key}.") from None


def missing_database_message(payload: dict[str, Any], key: str = "database", label: str = "database") -> str:
    """Return the error message for a job whose database has been removed from pgbr.

    The payload has the database's id, but may lack its name.
    """
    name, database_id = payload.get(f"{key}_name"), parse_uuid(payload, f"{key}_id")
    if isinstance(name, str) and name:
        return f"The {label} {name!r} was removed from pgbr (ID {database_id})."
    return f"The {label} with ID {database_id} was removed from pgbr."
