"""Estimation of a restore's progress from `pg_restore --verbose` messages and the bytes read.

Definitions come first and are quick. They are followed by rows, then by indexes and constraints, which can
take as long again. Each section has a fixed share of the total, and progress within it is measured in archive
entries. A serial restore processes them in order. A parallel restore reports the id of each entry that it
starts and finishes. No clock is read.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from pgbr.postgres.dump.progress import LARGE_OBJECTS, MAX_SHARE, MIN_WEIGHT
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.error_parser import PREFIX

SECTION_SHARES = {"pre-data": 0.05, "data": 0.65, "post-data": 0.30}
PARALLEL = re.compile(PREFIX + r"entering main parallel loop$")
BEGUN = re.compile(PREFIX + r"(?:launching|processing(?: missed)?) item ([0-9]{1,10}) ")
FINISHED = re.compile(PREFIX + r"(?:finished|skipping) item ([0-9]{1,10}) ")
ROWS = re.compile(PREFIX + r'processing data for table "(.+)"$')
BLOBS = re.compile(PREFIX + r"processing BLOBS$")
CREATING = re.compile(PREFIX + r'creating ([A-Z ]+) "(.+)"$')
EXECUTING = re.compile(PREFIX + r"executing (?!SELECT )([A-Z ]+ .+)$")
DROPPING = re.compile(PREFIX + r"(dropping .+)$")
# These entries scan whole tables, so they get a higher weight.
HEAVY_KINDS = frozenset({"INDEX", "CONSTRAINT", "FK CONSTRAINT", "MATERIALIZED VIEW DATA"})
HEAVY_WEIGHT = 20
# The weight of a data-section entry without rows, such as a sequence's value.
LIGHT_WEIGHT = 64


class RestoreProgress:
    """The progress of one restore, accumulated from its stderr lines and input size.

    `toc` contains the entries being restored (`RestoreScope.toc`), or is None for plain SQL. `bytes_total` is
    the size of the input, or None if pg_restore reads the file itself. `sizes` is `Contents.sizes`. `step`
    describes the current activity, and the caller may overwrite it. This class is not thread-safe.
    """

    def __init__(
        self, toc: Toc | None, bytes_total: int | None = None, sizes: Mapping[int, int] | None = None
    ) -> None:
        entries = toc.entries if toc else ()
        self._entries = {entry.dump_id: entry for entry in entries}
        self._order = list(self._entries)
        self._at = {dump_id: index for index, dump_id in enumerate(self._order)}
        self._by_label = {_label(entry): entry.dump_id for entry in reversed(entries)}
        self._sizes = sizes or {}
        self._total = dict.fromkeys(SECTION_SHARES, 0)
        self._done_weight = dict.fromkeys(SECTION_SHARES, 0)
        for entry in entries:
            if entry.section in SECTION_SHARES:
                self._total[entry.section] += self._weight(entry)
        self._bytes_total = bytes_total
        self._done: set[int] = set()
        self._passed = 0
        self._running: dict[int, str] = {}
        self._parallel = False
        self._highest = 0.0
        self.bytes = 0
        self.step = ""

    @property
    def current(self) -> tuple[str, ...]:
        """Return the tables being loaded ("schema.table"), in the order in which they were started."""
        return tuple(label for label in self._running.values() if label)

    def feed(self, line: str) -> bool:
        """Process a line of stderr and return whether it affects the displayed progress."""
        line = line.rstrip("\r\n")
        if match := BEGUN.match(line):
            self._begin(int(match[1]))
        elif match := FINISHED.match(line):
            self._mark_done({int(match[1])} & self._entries.keys())
        elif match := DROPPING.match(line):
            self.step = match[1]
        elif PARALLEL.match(line):
            self._parallel = True
            self._mark_done(set(self._running))
        else:
            return self._begin_named_entry(line)
        return True

    def _begin_named_entry(self, line: str) -> bool:
        """Begin the entry that a line announces by name instead of by id, and return whether it does so."""
        if match := ROWS.match(line):
            table = match[1]
            self._begin_labelled(f"TABLE DATA {table}", f"loading {table}")
        elif BLOBS.match(line):
            self._begin_large_objects()
        elif match := CREATING.match(line):
            kind, name = match[1], match[2]
            self._begin_labelled(f"{kind} {name}", f"creating {kind.lower()} {name}")
        elif match := EXECUTING.match(line):
            label = match[1]
            self._begin_labelled(label, f"executing {label}")
        else:
            return False
        return True

    def advance(self, total_bytes: int) -> None:
        """Record that `total_bytes` of input have been consumed so far."""
        self.bytes = max(self.bytes, total_bytes)

    def share(self) -> float:
        """Return the completed fraction, from 0 to 0.99.

        It never decreases. Only the caller knows when the restore is complete.
        """
        fed = min(self.bytes / self._bytes_total, 1.0) if self._bytes_total else None
        present = {section: share for section, share in SECTION_SHARES.items() if self._total[section]}
        if present:
            reached = sum(share * self._fraction(section, fed) for section, share in present.items())
            reached /= sum(present.values())
        else:
            reached = fed or 0.0
        self._highest = max(self._highest, min(reached, MAX_SHARE))
        return self._highest

    @property
    def stands_still(self) -> bool:
        """Whether `share` hides most of the work, because the tables being loaded outweigh the finished ones.

        If pg_restore reads the file itself, a table counts only once it is loaded. A restore of one large
        table is therefore at 5% until that table is done.
        """
        return not self._bytes_total and sum(map(self._weight, self._loading())) > self._done_weight["data"]

    @property
    def is_measured(self) -> bool:
        """Whether `share` is accurate enough for an estimate of the remaining time."""
        if self._bytes_total:
            return True
        return not self.stands_still and all(entry.dump_id in self._sizes for entry in self._loading())

    def _loading(self) -> list[Entry]:
        return [self._entries[dump_id] for dump_id in self._running if self._entries[dump_id].has_data]

    def _fraction(self, section: str, fed: float | None) -> float:
        done = self._done_weight[section] / self._total[section]
        # Bytes measure the data section: pg_restore reads little before the first rows and nothing after the
        # last.
        return max(done, fed) if section == "data" and fed is not None else done

    def _weight(self, entry: Entry) -> int:
        if entry.section == "data":
            return self._sizes.get(entry.dump_id, 0) + MIN_WEIGHT if entry.has_data else LIGHT_WEIGHT
        return HEAVY_WEIGHT if entry.kind in HEAVY_KINDS else 1

    def _begin_labelled(self, label: str, step: str) -> None:
        self.step = step
        dump_id = self._by_label.get(label)
        if dump_id is not None and not self._parallel:
            self._begin(dump_id)

    def _begin_large_objects(self) -> None:
        self.step = f"loading {LARGE_OBJECTS}"
        if not self._parallel:
            rest = (self._entries[dump_id] for dump_id in self._order[self._passed :])
            following = (e.dump_id for e in rest if e.kind == "BLOBS" and e.dump_id not in self._running)
            self._begin(next(following, 0))

    def _begin(self, dump_id: int) -> None:
        entry = self._entries.get(dump_id)
        if entry is None or dump_id in self._done or dump_id in self._running:
            return
        if not self._parallel:
            self._finish_before(self._at[dump_id])
        self._running.setdefault(dump_id, _display_name(entry))

    def _finish_before(self, index: int) -> None:
        """Mark all entries before `index` as done.

        A serial restore follows archive order, so earlier entries are finished or were skipped. The
        exceptions are privileges and materialized views, which are always restored last.
        """
        self._mark_done({*self._order[self._passed : index], *self._running})
        self._passed = max(self._passed, index)

    def _mark_done(self, dump_ids: set[int]) -> None:
        for dump_id in dump_ids - self._done:
            self._done.add(dump_id)
            entry = self._entries[dump_id]
            if entry.section in SECTION_SHARES:
                self._done_weight[entry.section] += self._weight(entry)
        for dump_id in dump_ids:
            self._running.pop(dump_id, None)


def _label(entry: Entry) -> str:
    """Return the name that pg_restore logs when it starts an entry, without quotes."""
    prefix = f"{entry.schema}." if entry.schema and entry.kind != "SEQUENCE SET" else ""
    return f"{entry.kind} {prefix}{entry.name}"


def _display_name(entry: Entry) -> str:
    """Return the name to display while an entry's data is loaded, or "" if it has none."""
    if entry.kind == "TABLE DATA":
        return f"{entry.schema}.{entry.name}"
    return LARGE_OBJECTS if entry.kind == "BLOBS" else ""
