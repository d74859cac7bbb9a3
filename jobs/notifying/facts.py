"""The content of a notification, independent of its channel."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Facts:
    """The content of a notification.

    `title` is one line, `detail` is any number of lines, and `path` is the URL path of the related page. The
    other fields are machine-readable, with sizes in bytes and durations in seconds.
    """

    title: str
    detail: str = ""
    path: str = "/admin/"
    queue: str | None = None
    job: str | None = None
    database: str | None = None
    schedule: str | None = None
    storage: str | None = None
    size: int | None = None
    duration: float | None = None
    kind: str | None = None
    target_database: str | None = None
    scope: str | None = None
    selection: list[str] = field(default_factory=list)
    omissions: list[str] = field(default_factory=list)
    failed_statements: int | None = None
    warnings: list[str] = field(default_factory=list)
    proof: str | None = None

    @classmethod
    def from_json(cls, value: Any) -> Facts:
        """Build an instance from stored JSON, which another version of pgbr may have written."""
        given = value if isinstance(value, dict) else {}
        known = {name: given[name] for name in cls.__dataclass_fields__ if name in given}
        return cls(**({"title": "pgbr"} | known))
