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

LazyUrl: TypeAlias = "str | _StrPromise"  # Lazy URLs are resolved when they are rendered.

MAX_EXPANDED = 3  # Larger groups of one kind are collapsed into a single line.
MAX_LISTED = 20  # The limit on items listed inside a collapsed group.


class Severity(StrEnum):
    """Problem severity, worst first. The values are badge names from `jobs.admin.common.formats`."""

    BAD = "failed"
    WARN = "warning"
    NOTE = "pending"


@dataclass(frozen=True)
class ProblemKind:
    """A kind of problem, with its severity, wording and suggested fix.

    `one` follows a name ("shop" + "is overdue") and `many` follows a count ("12" + "schedules are overdue").
    """

    level: Severity
    one: str
    many: str
    remedy: str

    @property
    def label(self) -> str:
        return {Severity.BAD: "problem", Severity.WARN: "warning", Severity.NOTE: "hint"}[self.level]


NO_WORKERS = ProblemKind(Severity.BAD, "", "workers are missing", f"Start one with `{command('runworker')}`.")
QUEUE_WITHOUT_WORKER = ProblemKind(
    Severity.BAD, "has no worker", "queues have no worker", f"Start one with `{command('runworker')}`."
)
STORAGE_TEST_FAILED = ProblemKind(
    Severity.BAD, "failed its last test", "storages failed their last test",
    "Mend what it says, and test it again.",
)  # fmt: skip
SCHEDULE_OVERDUE = ProblemKind(
    Severity.BAD, "is overdue", "schedules are overdue", "See that a worker runs and that its turn comes."
)
SCHEDULE_BROKEN = ProblemKind(
    Severity.BAD, "cannot run", "schedules cannot run", "Edit it: it says what is wrong."
)
BACKUP_FAILED = ProblemKind(
    Severity.BAD, "failed its last backup", "databases failed their last backup",
    "Look at its log, then back it up again.",
)  # fmt: skip
BACKUP_FAILED_DRILL = ProblemKind(
    Severity.BAD, "has a backup that failed its drill", "databases have a backup that failed its drill",
    "See what the drill found, and back it up again.",
)  # fmt: skip
SCHEDULE_DRILL_FAILED = ProblemKind(
    Severity.BAD, "did not pass its last drill", "schedules did not pass their last drill",
    "Fix the cause shown on the drill's page, then run a drill of the newest backup.",
)  # fmt: skip
BACKUP_DAMAGED = ProblemKind(
    Severity.BAD, "has lost its newest backup to damage", "databases have lost their newest backup to damage",
    "No good copy of it is left: see to the storage, and back it up again.",
)  # fmt: skip
SCHEDULE_FAILING = ProblemKind(
    Severity.BAD, "keeps failing", "schedules keep failing",
    "Look at its last run; only other backups succeed.",
)  # fmt: skip
CLIENT_TOOLS_TOO_OLD = ProblemKind(
    Severity.BAD, "is newer than the client tools", "databases are newer than the client tools of any worker",
    f"Install them with `{command('pgtools install MAJOR')}`, or on the workers' machines.",
)  # fmt: skip
BACKUP_SHRANK = ProblemKind(
    Severity.BAD, "holds much less than before", "databases hold much less than before",
    "Look whether that was meant. The backup before is kept until you say so.",
)  # fmt: skip
NO_URL = ProblemKind(
    Severity.WARN, "has no URL", "databases have no URL",
    "Edit it and enter the URL: what is adopted from a storage comes without.",
)  # fmt: skip
NO_GOOD_BACKUP = ProblemKind(
    Severity.WARN, "has no good backup", "databases have no good backup", "Back it up now."
)
SCHEMA_ONLY_BACKUPS = ProblemKind(
    Severity.WARN, "has only schema-only backups", "databases have only schema-only backups",
    "These backups contain no rows. Make a full backup.",
)  # fmt: skip
NO_FULL_BACKUP = ProblemKind(
    Severity.NOTE, "has no full backup", "databases have no full backup",
    "Make a full backup, unless the partial backups contain everything you need.",
)  # fmt: skip
DATABASES_VANISHED = ProblemKind(
    Severity.WARN, "lost databases on its server", "servers lost databases",
    "Look whether they were meant to go.",
)  # fmt: skip
DISCOVERY_FAILED = ProblemKind(
    Severity.WARN, "could not be watched", "servers could not be watched", "See what it says on its page."
)
COPIES_LAGGING = ProblemKind(
    Severity.WARN, "has copies that lag", "schedules have copies that lag",
    "See whether the other storage answers.",
)  # fmt: skip
RETENTION_FAILED = ProblemKind(
    Severity.WARN, "cannot clear away old backups", "schedules cannot clear away old backups",
    "Mend what it says.",
)  # fmt: skip
NO_OFFSITE_COPY = ProblemKind(
    Severity.WARN, "keeps its newest backup in one place", "databases keep their newest backup in one place",
    "Storages are added under “Storages”: a bucket, or a folder on another machine.",
)  # fmt: skip
SWEEP_FAILED = ProblemKind(
    Severity.BAD, "could not be looked through", "storages could not be looked through",
    "See whether it answers: test it.",
)  # fmt: skip
NOTIFICATION_FAILED = ProblemKind(
    Severity.WARN, "could not be told", "notification targets could not be reached",
    "Its page says why: mend the address, and send a test.",
)  # fmt: skip
NO_NOTIFICATIONS = ProblemKind(
    Severity.NOTE, "is told when a backup fails", "are told when a backup fails",
    "Add an address under “Notifications”, and send it a test.",
)  # fmt: skip
NOT_SCHEDULED = ProblemKind(
    Severity.NOTE, "is backed up by hand only", "databases are backed up by hand only", "Add a schedule."
)

NO_SELF_BACKUP = ProblemKind(
    Severity.WARN, "is not backed up", "are not backed up",
    f"It contains your schedules, users and credentials. You can also run `{command('add_self_backup')}`.",
)  # fmt: skip


@dataclass(frozen=True)
class AttentionItem:
    """One problem that needs attention.

    `owner` is empty for the viewer's own objects and for shared ones. `url` is the page that shows the
    problem, `fix_url` the page that fixes it if that is a different one, and `post_url` the URL of a
    one-click fix. `detail` describes what is known about the problem.
    """

    kind: ProblemKind
    name: str
    url: LazyUrl
    detail: str = ""
    since: datetime | None = None
    owner: str = ""
    remedy: str = ""
    fix_url: LazyUrl = ""
    post_url: LazyUrl = ""

    @property
    def advice(self) -> str:
        return self.remedy or self.kind.remedy

    @property
    def sentence(self) -> str:
        """Return the problem as a plain-text sentence for API clients."""
        detail = f" ({self.detail})" if self.detail else ""
        return f"{f'{self.name} {self.kind.one}'.strip()}{detail}."


@dataclass(frozen=True)
class AttentionGroup:
    """All problems of one kind."""

    kind: ProblemKind
    items: list[AttentionItem]

    @property
    def collapsed(self) -> bool:
        return len(self.items) > MAX_EXPANDED

    @property
    def listed(self) -> list[AttentionItem]:
        return self.items[:MAX_LISTED]

    @property
    def unlisted(self) -> int:
        return max(len(self.items) - MAX_LISTED, 0)

    @property
    def common_detail(self) -> str:
        """Return the detail text that all items share, or "" if they differ."""
        details = {item.detail for item in self.items}
        return details.pop() if len(details) == 1 else ""


def group_by_kind(items: Iterable[AttentionItem]) -> list[AttentionGroup]:
    """Group problems by kind, most severe first, keeping the input order within a severity."""
    kinds: dict[ProblemKind, list[AttentionItem]] = {}
    for item in items:
        kinds.setdefault(item.kind, []).append(item)
    order = list(Severity)
    return sorted(
        (AttentionGroup(kind, found) for kind, found in kinds.items()),
        key=lambda group: order.index(group.kind.level),
    )
