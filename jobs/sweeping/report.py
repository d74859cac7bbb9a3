"""The report of a sweep, as stored in `Storage.swept`."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field, fields
from typing import Any
from uuid import UUID

MOST_LISTED = 100  # Per category. The counts include the objects that are not listed.


@dataclass
class Found:
    """One category of objects: their number, their total bytes, and details of the first ones."""

    count: int = 0
    bytes: int = 0
    first: list[dict[str, Any]] = field(default_factory=list)

    def count_in(self, size: int) -> None:
        self.count += 1
        self.bytes += size

    def add(self, key: str, size: int, words: str, **more: str) -> None:
        self.count_in(size)
        if len(self.first) < MOST_LISTED:
            self.first.append({"key": key, "size": size, "words": words} | more)


@dataclass
class Swept:
    """The result of a sweep.

    - `known`: objects that have a row.
    - `foreign`: objects that do not look like pgbr's.
    - `strays`: orphans that were left in place.
    - `deleted`: orphans that were deleted.
    - `lost`: copies whose object is missing.
    - `back`: missing copies that have reappeared.
    """

    known: Found = field(default_factory=Found)
    foreign: Found = field(default_factory=Found)
    strays: Found = field(default_factory=Found)
    deleted: Found = field(default_factory=Found)
    lost: Found = field(default_factory=Found)
    back: Found = field(default_factory=Found)
    error: str | None = None

    def as_json(self) -> dict[str, Any]:
        return asdict(self)


def shown(value: Any) -> Swept | None:
    """Parse a stored report for display, ignoring malformed parts that were edited manually."""
    if not isinstance(value, dict):
        return None
    error = value.get("error")
    kinds = (each.name for each in fields(Swept) if each.name != "error")
    return Swept(
        error=error if isinstance(error, str) else None, **{kind: _found(value.get(kind)) for kind in kinds}
    )


def _found(value: Any) -> Found:
    given = value if isinstance(value, dict) else {}
    count, size, first = given.get("count"), given.get("bytes"), given.get("first")
    listed = [_listed(each) for each in first if isinstance(each, dict)] if isinstance(first, list) else []
    return Found(count if type(count) is int else 0, size if type(size) is int else 0, listed[:MOST_LISTED])


def _listed(given: dict[str, Any]) -> dict[str, Any]:
    """Sanitize one listed object. Its backup id must be a UUID, because the page builds a URL from it."""
    try:
        backup = str(UUID(str(given.get("backup"))))
    except ValueError:
        backup = ""
    texts = {name: str(given.get(name) or "") for name in ("key", "words")}
    return texts | {"size": given.get("size"), "backup": backup}
