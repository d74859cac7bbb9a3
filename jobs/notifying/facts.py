"""What a message says, as a value."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Facts:
    """What a message says. `title` is one line, `detail` may have several or none; `path`: of the page about
    it. The rest is for machines: sizes in bytes, durations in seconds."""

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
        """What a row holds, also where its code was another one."""
        given = value if isinstance(value, dict) else {}
        known = {name: given[name] for name in cls.__dataclass_fields__ if name in given}
        return cls(**({"title": "pgbr"} | known))
