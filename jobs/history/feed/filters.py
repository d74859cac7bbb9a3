"""Filters and pagination cursors for the activity feed."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from uuid import UUID

from jobs.kinds import JobKind
from jobs.models.unfinished import UNFINISHED

MAX_SEARCHED_ROWS = 10_000  # A text search covers this many of the newest rows of each kind.
MIN_ID_PREFIX = 6  # The fewest hexadecimal digits that are treated as an id prefix.
EXPIRED = "expired"  # A status to filter by. An expired run also keeps the status that it ended with.


class EntryKind(StrEnum):
    """The kind of a feed entry. Entries with the same time are sorted in this order."""

    BACKUP = "backup"
    CHANGE = "change"
    MIGRATION = "migration"
    RESTORE = "restore"


JOB_KINDS = (EntryKind.BACKUP, EntryKind.RESTORE, EntryKind.MIGRATION)
# The columns that a text search covers.
SEARCH_COLUMNS = {
    EntryKind.BACKUP: ("database_name", "label", "storage_key", "error"),
    EntryKind.RESTORE: ("database_name", "target_name", "source_name", "error"),
    EntryKind.MIGRATION: ("source_database_name", "target_database_name", "target_name", "error"),
    EntryKind.CHANGE: ("object_name", "username", "action", "object_id", "detail"),
}


@dataclass(frozen=True)
class FeedFilter:
    """A filter for the feed. With every field empty, it matches all entries.

    `status` is a job status, `EXPIRED` or `UNFINISHED`, so it excludes user actions. `person` is the id of
    the user who took the action or owns the job. `since` is inclusive and `until` is exclusive.

    `jobs_only` and `job_kind` are for the Jobs page, which does not delete entries. `job_kind` narrows the
    jobs of the queue in `kind` to those with its mode.
    """

    kind: EntryKind | None = None
    status: str = ""
    database: str = ""
    person: int | None = None
    since: datetime | None = None
    until: datetime | None = None
    words: str = ""
    jobs_only: bool = False
    job_kind: JobKind | None = None

    def includes(self, kind: EntryKind) -> bool:
        if kind is EntryKind.CHANGE and (self.status or self.jobs_only):
            return False
        if self.status == EXPIRED and kind is not EntryKind.BACKUP:
            return False
        if self.status == UNFINISHED and kind is EntryKind.BACKUP:
            return False
        return self.kind in (None, kind)


@dataclass(frozen=True)
class FeedCursor:
    """The position of an entry in the feed. `id` has the same form as the entry's id."""

    at: datetime
    kind: EntryKind
    id: str

    def __str__(self) -> str:
        return f"{self.at.isoformat()}~{self.kind}~{self.id}"

    @classmethod
    def parse(cls, text: str) -> FeedCursor | None:
        """Parse a feed cursor from its "time~kind~id" form. Return None if it is invalid."""
        at, _, rest = text.partition("~")
        kind, _, id_ = rest.partition("~")
        try:
            cursor = cls(datetime.fromisoformat(at), EntryKind(kind), _canonical_id(EntryKind(kind), id_))
        except ValueError:
            return None
        return cursor if cursor.at.tzinfo is not None else None


def id_prefix_range(word: str, min_digits: int = MIN_ID_PREFIX) -> tuple[UUID, UUID] | None:
    """Return the lowest and highest UUID that start with `word`, or None if it is not an id prefix."""
    digits = word.strip().replace("-", "").lower()
    if not min_digits <= len(digits) <= 32 or not set(digits) <= set("0123456789abcdef"):
        return None
    return UUID(digits.ljust(32, "0")), UUID(digits.ljust(32, "f"))


def _canonical_id(kind: EntryKind, text: str) -> str:
    """Return an entry id in canonical form. Raise `ValueError` if it is invalid for `kind`."""
    if kind is not EntryKind.CHANGE:
        return str(UUID(text))
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise ValueError(text)
    return str(int(text))
