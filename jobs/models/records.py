"""The columns `recovery` and `repair` of a job, as typed records.

Their keys are public, because a job's JSON includes them. A key that an earlier release did not write has its
default, and so have all keys of a job without the column.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from pgbr.util.text import uuid_or_none


@dataclass(frozen=True)
class RecoveryRecord:
    """The target of a recovery: the time `at`, or the recovery point `before`.

    `server` is the server's name. `before_incrementals` is true if a release without incrementals, which did
    not write the key `unpacked`, made the job. The last four fields are known once the replay has ended.
    `replaced_tables` has the patterns of the recovered tables that the target had. 1.5.0 did not record them.
    """

    server_id: UUID | None = None
    server: str = ""
    source_database: str = ""
    at: datetime | None = None
    before: str | None = None
    before_incrementals: bool = True
    base_backup_id: str | None = None
    stop_lsn: str | None = None
    last_commit_at: datetime | None = None
    replaced_tables: list[str] | None = None

    @classmethod
    def read(cls, column: object) -> RecoveryRecord:
        values = _known_values(cls, column)
        values["server_id"] = uuid_or_none(values.get("server_id"))
        values["before_incrementals"] = not (isinstance(column, Mapping) and "unpacked" in column)
        for name in ("at", "last_commit_at"):
            values[name] = _time_or_none(values.get(name))
        return cls(**values)

    @property
    def includes_until(self) -> datetime | None:
        """A time up to which the recovered database has every commit, if one is known."""
        return self.at or self.last_commit_at


@dataclass(frozen=True)
class RepairRecord:
    """The request and the counts of a repair or its preview. It has no row values.

    `options` has the whole column, from which the selection and the policy read their own keys. `result` and
    `undo` are the reports of the job and of its last Undo or Redo. `read_transactions` also has those that
    the user has left out, which the job does not revert.
    """

    options: Mapping[str, Any] = field(default_factory=dict)
    transactions: Sequence[str] = ()
    read_transactions: Sequence[str] = ()
    leave_out: Sequence[str] = ()
    edited_id: str | None = None
    summary: str = ""
    database_oid: int = 0
    backup_id: str | None = None
    at: datetime | None = None
    until: Mapping[str, Any] | None = None
    period: Sequence[str | None] = ()
    replay: bool = False
    preview_id: str | None = None
    tables: Sequence[str] = ()
    columns: Sequence[str] = ()
    groups: Sequence[str] = ()
    keep_tables: Sequence[str] = ()
    added_selections: Sequence[Mapping[str, Any]] = ()
    skip_conflicts: bool = False
    replay_notice: str = ""
    key_check_notice: str = ""
    result: dict[str, Any] = field(default_factory=dict)
    undo: dict[str, Any] = field(default_factory=dict)
    stopped_by_conflicts: bool = False

    @classmethod
    def read(cls, column: Mapping[str, Any] | None) -> RepairRecord:
        options = column or {}
        values = _known_values(cls, options)
        if not values.get("transactions") and options.get("transaction"):  # 1.1.0 recorded only one.
            values["transactions"] = [options["transaction"]]
        values["read_transactions"] = values.get("transactions", ())
        if left_out := set(values.get("leave_out", ())):
            values["transactions"] = [one for one in values["read_transactions"] if one not in left_out]
        values["at"] = _time_or_none(values.get("at"))
        return cls(options, **values)

    @property
    def selections(self) -> list[Mapping[str, Any]]:
        return [self.options, *self.added_selections]

    @property
    def notices(self) -> list[str]:
        return [notice for notice in (self.replay_notice, self.key_check_notice) if notice]


def _known_values(record: type[RecoveryRecord | RepairRecord], column: object) -> dict[str, Any]:
    given = column if isinstance(column, Mapping) else {}
    return {each.name: given[each.name] for each in fields(record) if given.get(each.name) is not None}


def _time_or_none(text: object) -> datetime | None:
    try:
        return datetime.fromisoformat(str(text)).astimezone(UTC)
    except ValueError, OverflowError:
        return None
