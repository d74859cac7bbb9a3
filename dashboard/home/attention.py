"""The kinds of problems that the Overview lists, with their wording and suggested fixes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import TYPE_CHECKING, TypeAlias

from pgbr.invocation import command

if TYPE_CHECKING:
    from django.utils.functional import _StrPromise

Address: TypeAlias = "str | _StrPromise"  # Lazy URLs are resolved when they are rendered.

SHOWN = 3  # Larger groups of one kind are collapsed into a single line.
LISTED = 20  # The limit on items listed inside a collapsed group.


class Level(StrEnum):
    """Problem severity, worst first. The values are badge names from `jobs.admin.formats`."""

    BAD = "failed"
    WARN = "warning"
    NOTE = "pending"


@dataclass(frozen=True)
class Kind:
    """A kind of problem, with its severity, wording and suggested fix.

    `one` follows a name ("shop" + "is overdue") and `many` follows a count ("12" + "schedules are overdue").
    """

    level: Level
    one: str
    many: str
    remedy: str

    @property
    def word(self) -> str:
        return {Level.BAD: "problem", Level.WARN: "warning", Level.NOTE: "hint"}[self.level]


NOBODY = Kind(Level.BAD, "", "workers are missing", f"Start one with `{command('runworker')}`.")
STOPPED = Kind(
    Level.BAD, "has no worker", "queues have no worker", f"Start one with `{command('runworker')}`."
)
STORE = Kind(
    Level.BAD,
    "failed its last test",
    "storages failed their last test",
    "Mend what it says, and test it again.",
)
UNTIMELY = Kind(
    Level.BAD, "is overdue", "schedules are overdue", "See that a worker runs and that its turn comes."
)
BROKEN = Kind(Level.BAD, "cannot run", "schedules cannot run", "Edit it: it says what is wrong.")
FAILING = Kind(
    Level.BAD,
    "failed its last backup",
    "databases failed their last backup",
    "Look at its log, then back it up again.",
)
DISPROVEN = Kind(
    Level.BAD, "has a backup that failed its drill", "databases have a backup that failed its drill",
    "See what the drill found, and back it up again.",
)  # fmt: skip
DRILL = Kind(
    Level.BAD, "did not pass its last drill", "schedules did not pass their last drill",
    "Fix the cause shown on the drill's page, then run a drill of the newest backup.",
)  # fmt: skip
DAMAGED = Kind(
    Level.BAD, "has lost its newest backup to damage", "databases have lost their newest backup to damage",
    "No good copy of it is left: see to the storage, and back it up again.",
)  # fmt: skip
REPEATED = Kind(
    Level.BAD, "keeps failing", "schedules keep failing", "Look at its last run; only other backups succeed."
)
TOOLS = Kind(
    Level.BAD, "is newer than the client tools", "databases are newer than the client tools of any worker",
    f"Install them with `{command('pgtools install MAJOR')}`, or on the workers' machines.",
)  # fmt: skip
SHRUNK = Kind(
    Level.BAD, "holds much less than before", "databases hold much less than before",
    "Look whether that was meant. The backup before is kept until you say so.",
)  # fmt: skip
NO_URL = Kind(
    Level.WARN,
    "has no URL",
    "databases have no URL",
    "Edit it and enter the URL: what is adopted from a storage comes without.",
)
NEVER = Kind(Level.WARN, "has no good backup", "databases have no good backup", "Back it up now.")
NO_DATA = Kind(
    Level.WARN, "has only schema-only backups", "databases have only schema-only backups",
    "These backups contain no rows. Make a full backup.",
)  # fmt: skip
NO_FULL = Kind(
    Level.NOTE, "has no full backup", "databases have no full backup",
    "Make a full backup, unless the partial backups contain everything you need.",
)  # fmt: skip
VANISHED = Kind(
    Level.WARN,
    "lost databases on its server",
    "servers lost databases",
    "Look whether they were meant to go.",
)
UNWATCHED = Kind(
    Level.WARN, "could not be watched", "servers could not be watched", "See what it says on its page."
)
LATE = Kind(
    Level.WARN,
    "has copies that lag",
    "schedules have copies that lag",
    "See whether the other storage answers.",
)
KEEPING = Kind(
    Level.WARN,
    "cannot clear away old backups",
    "schedules cannot clear away old backups",
    "Mend what it says.",
)
LONELY = Kind(
    Level.WARN, "keeps its newest backup in one place", "databases keep their newest backup in one place",
    "Storages are added under “Storages”: a bucket, or a folder on another machine.",
)  # fmt: skip
SILENT = Kind(
    Level.BAD, "could not be looked through", "storages could not be looked through",
    "See whether it answers: test it.",
)  # fmt: skip
UNREACHED = Kind(
    Level.WARN, "could not be told", "notification targets could not be reached",
    "Its page says why: mend the address, and send a test.",
)  # fmt: skip
UNTOLD = Kind(
    Level.NOTE, "is told when a backup fails", "are told when a backup fails",
    "Add an address under “Notifications”, and send it a test.",
)  # fmt: skip
BY_HAND = Kind(
    Level.NOTE, "is backed up by hand only", "databases are backed up by hand only", "Add a schedule."
)

UNSAVED = Kind(
    Level.WARN, "is not backed up", "are not backed up",
    f"It contains your schedules, users and credentials. You can also run `{command('add_self_backup')}`.",
)  # fmt: skip


@dataclass(frozen=True)
class Item:
    """One problem that needs attention.

    `owner` is empty for the viewer's own objects and for shared ones. `url` is the page that shows the
    problem, `go` the page that fixes it if that is a different one, and `press` the URL of a one-click fix.
    `detail` describes what is known about the problem.
    """

    kind: Kind
    name: str
    url: Address
    detail: str = ""
    since: datetime | None = None
    owner: str = ""
    remedy: str = ""
    go: Address = ""
    press: Address = ""

    @property
    def what_to_do(self) -> str:
        return self.remedy or self.kind.remedy

    @property
    def sentence(self) -> str:
        """Return the problem as a plain-text sentence for API clients."""
        said = f" ({self.detail})" if self.detail else ""
        return f"{f'{self.name} {self.kind.one}'.strip()}{said}."


@dataclass(frozen=True)
class Group:
    """All problems of one kind."""

    kind: Kind
    items: list[Item]

    @property
    def folded(self) -> bool:
        return len(self.items) > SHOWN

    @property
    def listed(self) -> list[Item]:
        return self.items[:LISTED]

    @property
    def unlisted(self) -> int:
        return max(len(self.items) - LISTED, 0)

    @property
    def common(self) -> str:
        """Return the detail text that all items share, or "" if they differ."""
        details = {item.detail for item in self.items}
        return details.pop() if len(details) == 1 else ""


def grouped(items: Iterable[Item]) -> list[Group]:
    """Group problems by kind, most severe first, keeping the input order within a severity."""
    kinds: dict[Kind, list[Item]] = {}
    for item in items:
        kinds.setdefault(item.kind, []).append(item)
    order = list(Level)
    return sorted(
        (Group(kind, found) for kind, found in kinds.items()), key=lambda group: order.index(group.kind.level)
    )
