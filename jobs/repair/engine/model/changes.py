"""The changes that a repair takes back, as a directory of files.

Each table has two files in COPY's text format, written under `TEXT_SETTINGS`. A line has a positive number,
followed by the values of `TableChanges.columns`. The file "old" has the rows to bring back, and "new" has the
rows that replaced them. A number in both files is an updated row, one only in "old" a deleted row, and one
only in "new" an inserted row. A missing file has no rows.

For several transactions, those two have each row before the first commit and after the last. Further files
split these changes by transaction.

- "mixed" has the numbers of the rows that other transactions changed too. They may be in no other file.
- "commits" has a line for each change: its number, its row's number, the LSN of its commit, whether the row
  is among those, and its origin. That is "states" for a row's only change, "wal" for one in the next two
  files, and "unread" for all changes of a row together, if the WAL lacks some of their values.
- "own_old" and "own_new" have the form of "old" and "new".

Two more can have rows that are not reverted: "staying" has inserted rows to show, and "displaced" has the
old rows of an emptied table that a condition left out. For a table without a key, "doubled" has the numbers
of the inserted rows that are identical to an old one.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Literal

from jobs.repair.engine.model.nearby import Nearby, NearbyValues
from jobs.risks.found import FoundRisk
from jobs.target.tables.journal import SequencePosition
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

Side = Literal["old", "new"]
Part = Side | Literal["mixed", "commits", "own_old", "own_new", "staying", "displaced", "doubled"]
SIDES: tuple[Side, ...] = ("old", "new")
OWN_PARTS: dict[Side, Part] = {"old": "own_old", "new": "own_new"}
PARTS: tuple[Part, ...] = (*SIDES, "mixed", "commits", *OWN_PARTS.values())
DESCRIPTION_FILE = "changes.json"
TEXT_SETTINGS = """
SET search_path = ''; SET row_security = off; SET extra_float_digits = 3; SET DateStyle = ISO;
SET IntervalStyle = postgres; SET bytea_output = hex; SET xmloption = content; SET lc_monetary = 'C'
"""


@dataclass(frozen=True)
class ChangedColumn:
    """A column that is not generated. `type` is from format_type(), and `number` is its attnum if known."""

    name: str
    type: str
    number: int = 0


@dataclass(frozen=True)
class DroppedColumn:
    """A column to create again. `collation` is a quoted name, or "" for the type's own.

    `statements` run once it has its values, and restore its default, constraints, indexes and so on. One that
    fails leaves the job unfinished.
    """

    name: str
    type: str
    collation: str = ""
    statements: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class DroppedObject:
    """A table to create again, or an object that was dropped with a table or a column.

    `kind`, `schema` and `name` are those of its entry in a dump, and `place` is its position there. Some
    kinds, such as a privilege, cannot be looked up, and return if an object that they are `part_of` does.
    One that `is_early` is needed to plan the rows, and one that `is_own` belongs to the dropped table.
    """

    place: int
    kind: str
    schema: str
    name: str
    sql: str
    drop: str
    part_of: list[int]
    is_early: bool
    is_own: bool


@dataclass(frozen=True)
class TableChanges:
    """The description of one table's files. The rows of a partition belong to the root of its tree.

    With `whole_rows`, `columns` are all that the table had. Otherwise they include its key. Other columns of
    the live table keep their values or get their defaults. If `oid` is set, it identifies the table instead
    of `key`, and the partitions with the OIDs `partitions` must still be attached. `columns` includes
    `dropped`. `objects` are created if the table or one of the `dropped` columns is missing.
    """

    key: RelationKey
    columns: list[ChangedColumn]
    whole_rows: bool = True
    oid: int = 0
    partitions: list[int] = field(default_factory=list)
    dropped: list[DroppedColumn] = field(default_factory=list)
    objects: list[DroppedObject] = field(default_factory=list)

    @property
    def is_compared(self) -> bool:
        """Whether the rows come from comparing two states, instead of from a record of what happened."""
        return not self.oid

    @classmethod
    def from_dict(cls, values: dict[str, Any]) -> TableChanges:
        parsed: dict[str, Any] = {
            "key": tuple(values["key"]),
            "columns": [ChangedColumn(**column) for column in values["columns"]],
            "dropped": [DroppedColumn(**column) for column in values["dropped"]],
            "objects": [DroppedObject(**one) for one in values.get("objects", [])],
        }
        return cls(**values | parsed)


@dataclass
class OtherChanges:
    """The rows of one kind that unselected transactions changed in the table `oid`, between two ISO times."""

    oid: int
    kind: str
    rows: int
    since: str
    until: str


@dataclass(frozen=True)
class Identifiers:
    """The identifiers that change when a database is restored. Each is empty or 0 if it is unknown.

    `server` is the system identifier, `database` an OID, and `tables` has OIDs by qualified name.
    """

    server: str = ""
    database: int = 0
    tables: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class ReissuedKeys:
    """The keys of the live table `oid` whose numbers come `after` a position may name other rows now.

    Unless the table `was_truncated`, that holds only up to the sequence's present position, or up to one that
    it had `reached`. With `groups`, there is a file of digests, as `jobs.repair.engine.keys.reissued_keys`
    describes. With `needs_difference`, nothing but the rows' values suggests a reuse.
    """

    oid: int
    after: int
    was_truncated: bool
    reason: str
    groups: list[list[int]] = field(default_factory=list)
    reached: int = 0
    needs_difference: bool = False

    def path(self, folder: Path) -> Path:
        return folder / f"{self.oid}.digests"


@dataclass(frozen=True)
class Changes:
    """The files in `folder`, whose text is in the PostgreSQL encoding `encoding`.

    `sequences` are the positions in the source, and `restarted` those of them that the mistake set back (see
    `key_sequences`). In the `emptied` tables, new rows may have taken old keys (see `reused_keys`).
    `referring` and `clearing` are as in a report. `notes` contain row values, and `warnings` do not. `mapped`
    are the values of `--map-column` that were applied when the rows were read. `source` is set for a dump.
    For each of the `sequences` whose position is unknown, `estimated` has its live position at the
    time when the rows were read. `issued` has the highest number that a sequence had passed, if that is
    known. Each job finds it again, so it is not loaded. `commit_times` are those of reverted transactions, in
    ISO format. `deleted_soon` counts, by a table's OID, the updated rows that a nearby transaction then
    deleted. `xids` are the IDs of the reverted transactions and their subtransactions, and `has_ddl` says
    that they changed definitions. `unchecked` describes the harms that pgbr could not check for. For each
    table of a period, `left_kinds` has the kinds of which its selection has left some changes out.
    """

    folder: Path
    tables: list[TableChanges]
    encoding: str = "UTF8"
    sequences: list[SequencePosition] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    restarted: list[RelationKey] = field(default_factory=list)
    emptied: list[RelationKey] = field(default_factory=list)
    referring: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list, repr=False)
    mapped: list[str] = field(default_factory=list)
    others: list[OtherChanges] = field(default_factory=list)
    reissued: list[ReissuedKeys] = field(default_factory=list)
    source: Identifiers = field(default_factory=Identifiers)
    estimated: list[SequencePosition] = field(default_factory=list)
    nearby: Nearby = field(default_factory=Nearby)
    issued: list[SequencePosition] = field(default_factory=list)
    commit_times: list[str] = field(default_factory=list)
    nearby_values: list[NearbyValues] = field(default_factory=list, repr=False)
    deleted_soon: dict[int, int] = field(default_factory=dict)
    xids: list[int] = field(default_factory=list)
    has_ddl: bool = False
    risks: list[FoundRisk] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)
    left_kinds: dict[str, list[str]] = field(default_factory=dict)
    clearing: list[str] = field(default_factory=list)

    @property
    def is_set(self) -> bool:
        """Whether the changes are split by transaction."""
        return rows_file(self.folder, 0, "commits").exists()

    def save(self) -> None:
        """Write the description, with which the directory is complete."""
        values = {name: value for name, value in asdict(self).items() if name != "folder"}
        (self.folder / DESCRIPTION_FILE).write_text(json.dumps(values), encoding="ascii")

    @classmethod
    def load(cls, folder: Path) -> Changes:
        values = json.loads((folder / DESCRIPTION_FILE).read_text(encoding="ascii"))
        tables = [TableChanges.from_dict(table) for table in values["tables"]]
        return cls(
            folder,
            tables,
            values["encoding"],
            _positions(values["sequences"]),
            values["warnings"],
            restarted=_keys(values["restarted"]),
            emptied=_keys(values["emptied"]),
            referring=values["referring"],
            notes=values["notes"],
            mapped=values["mapped"],
            others=[OtherChanges(**one) for one in values["others"]],
            reissued=[ReissuedKeys(**one) for one in values["reissued"]],
            source=Identifiers(**values["source"]),
            estimated=_positions(values["estimated"]),
            nearby=Nearby.from_dict(values["nearby"]),
            commit_times=values["commit_times"],
            nearby_values=[NearbyValues(**one) for one in values["nearby_values"]],
            deleted_soon={int(oid): rows for oid, rows in values["deleted_soon"].items()},
            xids=values.get("xids", []),
            has_ddl=values.get("has_ddl", False),
            risks=[FoundRisk.from_dict(one) for one in values.get("risks", [])],
            unchecked=values.get("unchecked", []),
            left_kinds=values.get("left_kinds", {}),
            clearing=values.get("clearing", []),
        )


def describe_reasons(reissued: Iterable[ReissuedKeys]) -> str:
    return ", and ".join(sorted({keys.reason for keys in reissued}))


def _keys(stored: list[list[str]]) -> list[RelationKey]:
    return [(schema, name) for schema, name in stored]


def _positions(stored: list[dict[str, Any]]) -> list[SequencePosition]:
    return [replace(SequencePosition(**one), key=tuple(one["key"])) for one in stored]


def rows_file(folder: Path, index: int, side: Part) -> Path:
    """Return the path of one file of the table at `index` in `Changes.tables`."""
    return folder / f"{index}.{side}"
