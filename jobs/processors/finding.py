"""Pre-flight findings, and helpers for formatting their text."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

Level = Literal["stop", "warn", "ok"]
NAMED_AT_MOST = 10


@dataclass(frozen=True)
class Finding:
    """One result of a pre-flight check. The level "stop" prevents the restore.

    `title` says what was found and on which object, `detail` why it matters and `remedy` what to do. All are
    full sentences, but the title has no final period.
    """

    level: Level
    title: str
    detail: str = ""
    remedy: str = ""


def listed(names: Iterable[str]) -> str:
    """Sort and join names as "a, b and c". Of more than ten, list ten and count the rest."""
    ordered = sorted(names)
    shown = ordered[:NAMED_AT_MOST]
    if len(ordered) > len(shown):
        return f"{', '.join(shown)} and {len(ordered) - len(shown)} more"
    return " and ".join(filter(None, [", ".join(shown[:-1]), *shown[-1:]]))


def counted(count: int, one: str, many: str = "") -> str:
    """Return a count with its noun, such as "1 table" or "214 tables"."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def quoted(name: str) -> str:
    """Quote a name as an SQL identifier, for statements that a user copies."""
    doubled = name.replace('"', '""')
    return f'"{doubled}"'
