"""The data structures of a fingerprint and their JSON form."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from hashlib import sha256
from itertools import accumulate
from typing import Any, NamedTuple

VERSION = 1
# "full" hashes all rows, "sample" hashes one row in 64, and "counts" only counts them.
LEVELS = ("full", "sample", "counts")
# A manifest has a size limit, so each kind gets this many bytes for its names and their values.
MAX_LISTING_BYTES = 150_000
ENTRY_OVERHEAD = 30
UNREAD = "?"
ROWS, SEQUENCE, LARGE_OBJECT = "rows", "sequence", "large object"
VALUE_FORMATS = {
    ROWS: re.compile(r"\?|\d{1,20}(?: [0-9a-f]{16})?"),
    SEQUENCE: re.compile(r"\?|-?\d{1,20}(?:\.\.-?\d{1,20})?"),
}
DATA_KINDS = (ROWS, SEQUENCE, LARGE_OBJECT)  # the other kinds are definitions
GRANT, OWNER, PRIVILEGE, DEFAULT_PRIVILEGE = "grant", "owner", "privilege", "default privilege"
# Only drills compare these. Earlier releases did not record them, so they are not part of the schema's hash.
DRILL_KINDS = (OWNER, PRIVILEGE, DEFAULT_PRIVILEGE)


@dataclass(frozen=True)
class Listing:
    """A fingerprint's record of all database objects of one kind, such as all indexes.

    `named` maps each name to a short value, such as a hash, that a restored copy must match. Objects that do
    not fit into `MAX_LISTING_BYTES`, in name order, are only counted in `others` and share one hash.
    """

    named: dict[str, str]
    others: int = 0
    others_hash: str = ""

    @property
    def count(self) -> int:
        return len(self.named) + self.others

    def would_list(self, name: str) -> bool:
        """Return whether a name sorts before the point at which the size limit cut off this listing.

        An object with such a name would be listed individually if it existed.
        """
        return not self.others or name <= next(reversed(self.named), "")

    def as_json(self) -> dict[str, Any]:
        others = {"others": self.others, "others_hash": self.others_hash} if self.others else {}
        return {"named": dict(self.named), **others}


class SequencePosition(NamedTuple):
    """A sequence's next value and its increment."""

    value: int
    step: int


SequencePositions = dict[str, SequencePosition | None]  # None if the sequence could not be read


@dataclass(frozen=True)
class Fingerprint:
    """Row counts and checksums of a database at one point in time.

    `kinds` maps an object kind, such as "table", "index" or "grant", to its listing. Kinds that were not
    requested are absent, and a value that could not be read is `UNREAD`. `unread` has a sentence for each
    such gap.

    A value under "rows" is a table's row count and an order-independent hash ("200 8f3a..."), with partitions
    counted toward their root table. A value under "sequence" is the next value, or "from..to" if the sequence
    advanced during the dump.

    `bootstrap_role` is the superuser that initdb created, and `public_owner` the owner of the schema public.
    A dump takes both for granted. They are "" if unknown.

    `partitions` has the root table of each partition. Earlier releases did not record it.

    `own_snapshot` is true if it was not read in the dump's snapshot, so a correct dump can differ from it.
    """

    level: str
    major: int
    encoding: str
    kinds: Mapping[str, Listing]
    unread: tuple[str, ...] = ()
    bootstrap_role: str = ""
    public_owner: str = ""
    partitions: Mapping[str, str] = field(default_factory=dict)
    own_snapshot: bool = False

    @property
    def rows(self) -> dict[str, int]:
        """Return the row count of each table that was read and is listed individually."""
        named = self.kinds[ROWS].named if ROWS in self.kinds else {}
        return {name: int(facts.partition(" ")[0]) for name, facts in named.items() if facts != UNREAD}

    @property
    def schema(self) -> str:
        """Return a hash of all object definitions, which changes whenever one of them does."""
        kinds = sorted(self.kinds.items())
        found = {kind: listing.as_json() for kind, listing in kinds if kind not in DATA_KINDS + DRILL_KINDS}
        return sha256(json.dumps(found).encode()).hexdigest()[:16]

    def with_sequence_ranges(self, before: SequencePositions, after: SequencePositions) -> Fingerprint:
        """Return a copy that records each sequence's range between the start and end of the dump.

        Sequences ignore snapshots, so the dumped value can be anywhere in that range.
        """
        if SEQUENCE not in self.kinds:
            return self
        moved = {name: format_range(at, after.get(name)) for name, at in before.items()}
        return replace(self, kinds={**self.kinds, SEQUENCE: build_listing(moved)})

    def as_json(self) -> dict[str, Any]:
        return {
            "version": VERSION,
            "level": self.level,
            "major": self.major,
            "encoding": self.encoding,
            "schema": self.schema,
            "kinds": {kind: listing.as_json() for kind, listing in self.kinds.items()},
            "unread": list(self.unread),
            "bootstrap_role": self.bootstrap_role,
            "public_owner": self.public_owner,
            **({"partitions": dict(self.partitions)} if self.partitions else {}),
            **({"own_snapshot": True} if self.own_snapshot else {}),
        }


def parse_fingerprint(value: object) -> Fingerprint | None:
    """Parse a fingerprint from JSON, or return None if it is invalid or of an unknown version."""
    if not isinstance(value, Mapping) or value.get("version") != VERSION:
        return None
    try:
        return _build_fingerprint(value)
    except AttributeError, KeyError, TypeError, ValueError:
        return None


def _build_fingerprint(value: Mapping[str, Any]) -> Fingerprint:
    found = Fingerprint(
        level=str(value["level"]),
        major=int(value["major"]),
        encoding=str(value["encoding"]),
        kinds={str(kind): parse_listing(listing) for kind, listing in value["kinds"].items()},
        unread=tuple(str(sentence) for sentence in value["unread"]),
        bootstrap_role=str(value.get("bootstrap_role", "")),
        public_owner=str(value.get("public_owner", "")),
        partitions={str(name): str(root) for name, root in value.get("partitions", {}).items()},
        own_snapshot=value.get("own_snapshot") is True,
    )
    facts = {kind: found.kinds[kind].named.values() for kind in VALUE_FORMATS if kind in found.kinds}
    if found.level not in LEVELS or not all(
        VALUE_FORMATS[kind].fullmatch(each) for kind, all_ in facts.items() for each in all_
    ):
        raise ValueError("no fingerprint")
    return found


def parse_listing(value: Mapping[str, Any]) -> Listing:
    """Parse a fingerprint's listing of the objects of one kind from JSON.

    Raise AttributeError, KeyError, TypeError or ValueError if it is malformed.
    """
    named = {str(name): str(facts) for name, facts in sorted(value["named"].items())}
    return Listing(named, int(value.get("others", 0)), str(value.get("others_hash", "")))


def build_listing(found: Mapping[str, str]) -> Listing:
    """Build a fingerprint's `Listing` from a mapping of object names to values.

    Objects beyond the size limit are reduced to a count and one shared hash.
    """
    ordered = sorted(found.items())
    sizes = accumulate(len(name.encode()) + ENTRY_OVERHEAD for name, _ in ordered)
    fitting = sum(size <= MAX_LISTING_BYTES for size in sizes)
    rest = ordered[fitting:]
    return Listing(
        dict(ordered[:fitting]), len(rest), format_hash(sum(map(_hash_entry, rest))) if rest else ""
    )


def format_range(start: SequencePosition | None, end: SequencePosition | None) -> str:
    """Format the range that a sequence covered between two positions.

    Return `UNREAD` if either is unknown, or if the sequence was reset and so could have had any value.
    """
    if start is None or end is None or (end.value - start.value) * start.step < 0:
        return UNREAD
    low, high = sorted((start.value, end.value))
    return str(low) if low == high else f"{low}..{high}"


def format_hash(number: int) -> str:
    """Format the low 64 bits of a sum of hashes as 16 hexadecimal digits."""
    return f"{number & 0xFFFF_FFFF_FFFF_FFFF:016x}"


def _hash_entry(fact: tuple[str, str]) -> int:
    return int.from_bytes(sha256(" ".join(fact).encode()).digest()[:8])
