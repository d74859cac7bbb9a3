"""Record the values that nearby transactions wrote, so that a preview can list similar ones together.

Values are compared by their stored bytes. Only the simplest types are printed, because the others would need
a temporary server.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from jobs.repair.decoding.catalog import Column
from jobs.repair.engine.model.conventions import bookkeeping_of, title_columns
from jobs.repair.engine.model.nearby import NearbyValues
from jobs.repair.engine.model.report import MAX_SAMPLES, readable_title, short_title
from pgbr.postgres.wal.rows import WrongLayout, content_of, is_compressed, pointer_in, split_row

BOOLEAN = 16  # the OIDs of built-in types
INTEGERS = (20, 21, 23)
TEXTS = (25, 1042, 1043)
TIMES = (1114, 1184)
MIN_REPEATS = 3  # Two transactions can write the same number by chance.
MAX_ROWS = 50  # of one transaction


class Field(NamedTuple):
    """A column of the table `root`."""

    root: int
    name: str
    type_oid: int


@dataclass
class Effect:
    """A transaction's updates and deletes. `values` has the datums that it wrote to each column."""

    values: dict[Field, set[bytes | None]] = field(default_factory=lambda: defaultdict(set))
    deleted_from: set[int] = field(default_factory=set)
    titles: list[tuple[Field, bytes]] = field(default_factory=list)
    rows: int = 0

    @property
    def shape(self) -> Hashable:
        """The columns that it updated and the tables that it deleted from, or None if there are none."""
        return frozenset([*self.values, *self.deleted_from]) or None

    def add(self, root: int, columns: Sequence[Column], old: bytes, new: bytes) -> None:
        """Add a change of a row. `new` is empty if it was deleted."""
        self.rows += 1
        if self.rows > MAX_ROWS:
            return
        fields = [Field(root, column.name, column.type.oid) for column in columns]
        try:
            before = dict(zip(fields, split_row(old, [column.shape for column in columns]), strict=False))
            after = split_row(new, [column.shape for column in columns]) if new else []
        except WrongLayout:
            return
        changed = {}
        for one, datum in zip(fields, after, strict=False):
            if one.name and one in before and before[one] != datum and not bookkeeping_of(one.name):
                changed[one] = datum
        # A time such as closed_at differs each time, and is not set if the row already has one.
        lasting = [one for one in changed if one.type_oid not in TIMES]
        for one in lasting or changed:
            self.values[one].add(changed[one])
        if not new:
            self.deleted_from.add(root)
        if changed or not new:
            self._add_title(before)

    def wrote(self, root: int, values: Mapping[str, set[bytes | None]]) -> bool:
        """Return whether it wrote all of these datums, which are given by column, to the table `root`."""
        own = {one.name: datums for one, datums in self.values.items() if one.root == root}
        return all(own.get(name) == datums for name, datums in values.items())

    def _add_title(self, row: Mapping[Field, bytes | None]) -> None:
        texts = {one.name: one for one in row if one.type_oid in TEXTS}
        for name in title_columns(tuple(texts)):
            if datum := row[texts[name]]:
                self.titles.append((texts[name], datum))
                return


def sort_by_values(effects: Mapping[int, Effect]) -> dict[int, Hashable]:
    """Return a key by LSN that is equal for commits that wrote the same values to the same columns.

    Values that differ in nearly every transaction, such as a counter's, are ignored. A commit without
    recorded changes has no key.
    """
    by_shape: dict[Hashable, dict[int, Effect]] = defaultdict(dict)
    for lsn, effect in effects.items():
        if effect.shape:
            by_shape[effect.shape][lsn] = effect
    keys: dict[int, Hashable] = {}
    for shape, members in by_shape.items():
        distinguishing = _distinguishing_values(list(members.values()))
        for lsn, effect in members.items():
            written = {(one, frozenset(datums)) for one, datums in effect.values.items()}
            keys[lsn] = shape, frozenset(written & distinguishing)
    return keys


def _distinguishing_values(effects: list[Effect]) -> set[tuple[Field, frozenset[bytes | None]]]:
    """Return the values by which to group transactions that changed the same columns.

    These are frequent values, Booleans, and all values of a column in which at least half are repeated.
    """
    distinguishing = set()
    for one in effects[0].values:
        counts = Counter(frozenset(effect.values[one]) for effect in effects)
        mostly_repeats = sum(count for count in counts.values() if count > 1) >= len(effects) / 2
        for datums, count in counts.items():
            if mostly_repeats or one.type_oid == BOOLEAN or count >= MIN_REPEATS:
                distinguishing.add((one, datums))
    return distinguishing


@dataclass(frozen=True)
class Printer:
    """Converts stored values to text.

    `encoding` is the Python codec of the database's encoding. `labels` has the label of each enum value, by
    the OIDs of its type and of the value.
    """

    encoding: str | None
    labels: Mapping[tuple[int, int], str]

    def describe(
        self, first_id: str, effects: Collection[Effect], selected: Iterable[Effect]
    ) -> NearbyValues:
        """Return the values that a group of transactions have in common, and the titles of their rows."""
        written = _merged(effects)
        of_mistake = _merged(selected)
        found = NearbyValues(first_id)
        listed = {}
        for one, datums in written.items():
            datum = next(iter(datums))
            text = self._text(one, datum) if datum else None
            if len(datums) == 1 and (datum is None or _is_plain(text)):
                found.values[one.name] = text and short_title(text)
                listed[one.name] = datums
            elif len(datums) == 1 and datums == of_mistake.get(one):
                found.as_selected.append(one.name)
                listed[one.name] = datums
        for effect in effects:
            # The title of another table's row would seem to be that of the row with these values.
            titles = [(one, datum) for one, datum in effect.titles if effect.wrote(one.root, listed)]
            for one, datum in titles[:1]:
                title = readable_title(self._text(one, datum) or "")
                if title and title not in found.titles and len(found.titles) < MAX_SAMPLES:
                    found.titles.append(title)
        return found

    def _text(self, one: Field, datum: bytes) -> str | None:
        if one.type_oid in TEXTS:
            if self.encoding is None or pointer_in(datum) or is_compressed(datum):
                return None
            return content_of(datum).decode(self.encoding, "replace")
        if one.type_oid == BOOLEAN:
            return "true" if datum[0] else "false"
        if one.type_oid in INTEGERS:
            return str(int.from_bytes(datum, "little", signed=True))
        return self.labels.get((one.type_oid, int.from_bytes(datum[:4], "little")))


def _is_plain(text: str | None) -> bool:
    """The start of a JSON object or of several lines would not show what has changed in it."""
    return text is not None and "\n" not in text.strip() and not text.startswith("{")


def changed_columns(effects: Iterable[Effect]) -> list[str]:
    return list(dict.fromkeys(one.name for one in _merged(effects)))


def _merged(effects: Iterable[Effect]) -> dict[Field, set[bytes | None]]:
    merged: dict[Field, set[bytes | None]] = defaultdict(set)
    for effect in effects:
        for one, datums in effect.values.items():
            merged[one] |= datums
    return merged
