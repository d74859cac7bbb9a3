"""Merge JSON objects by key, at any depth. Arrays and scalars are single values.

The result is put together from the versions' own text, so that numbers keep their digits, strings their
escapes, and objects their layout and the order of their keys.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from jobs.repair.engine.merging.versions import CannotMerge, Merge, Versions

WHITESPACE = " \t\r\n"
PUNCTUATION = re.compile(f"[{WHITESPACE}:,]*")
GAPS = ("opening", "colon", "comma", "closing")


class Number(NamedTuple):
    """A float would make large numbers equal, and Python takes 1 for true."""

    digits: str


class Value(NamedTuple):
    text: str
    parsed: Any

    @property
    def is_object(self) -> bool:
        return isinstance(self.parsed, dict)


MISSING = Value("", object())


@dataclass
class JsonObject:
    """An object's `values` and the texts of its `keys`. `gaps` has the text at each of `GAPS` that it has."""

    values: dict[str, Value] = field(default_factory=dict)
    keys: dict[str, str] = field(default_factory=dict)
    gaps: dict[str, str] = field(default_factory=dict)
    is_regular: bool = True

    def get(self, key: str) -> Value:
        return self.values.get(key, MISSING)

    def read_gap(self, text: str, start: int, name: str = "") -> int:
        """Record the punctuation at `start`, and return its end. Without a `name`, it follows a value."""
        punctuation = PUNCTUATION.match(text, start)
        assert punctuation  # noqa: S101  # It also matches an empty text.
        gap = punctuation[0]
        if not name:
            name = "comma" if "," in gap else "closing"
        if self.gaps.setdefault(name, gap) != gap:
            self.is_regular = False
        return punctuation.end()


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise CannotMerge
    return members


DECODER = json.JSONDecoder(
    parse_int=Number, parse_float=Number, parse_constant=Number, object_pairs_hook=_without_duplicates
)


def parse(text: str) -> Value | None:
    """Return None if the text is not JSON. Raise `CannotMerge` if an object has a key twice."""
    try:
        return Value(text.strip(WHITESPACE), DECODER.decode(text))
    except ValueError:
        return None


def split_object(value: Value) -> JsonObject:
    """Return the members of a value, which has none unless it is an object."""
    found = JsonObject()
    if not (value.is_object and value.parsed):
        return found
    text = value.text
    position = found.read_gap(text, 1, "opening")
    for _ in value.parsed:
        key, end = DECODER.raw_decode(text, position)
        found.keys[key] = text[position:end]
        position = found.read_gap(text, end, "colon")
        parsed, end = DECODER.raw_decode(text, position)
        found.values[key] = Value(text[position:end], parsed)
        position = found.read_gap(text, end)
    return found


def merge_json(old: Value, new: Value, live: Value) -> Merge:
    """Return the merged value, whose text is "" if it is to be missing. Raises `CannotMerge`."""
    if old.text == new.text:
        return Merge(live.text, [])
    if live.text == new.text:
        return Merge(old.text, [])
    if old.is_object and new.is_object and live.is_object:
        return _merge_objects(split_object(old), split_object(new), split_object(live))
    if old.parsed in (new.parsed, live.parsed):
        return Merge(live.text, [])
    if live.parsed == new.parsed:
        return Merge(old.text, [])
    return Merge(live.text, [Versions(old.text, new.text, live.text)])


def _merge_objects(old: JsonObject, new: JsonObject, live: JsonObject) -> Merge:
    if not (old.is_regular and live.is_regular):
        raise CannotMerge
    gaps = _merged_gaps(old, new, live)
    keys = old.keys | live.keys
    members = []
    clashes = []
    for key in _merged_order(old, new, live):
        merge = merge_json(old.get(key), new.get(key), live.get(key))
        clashes += merge.clashes
        if merge.text:
            members.append(f"{keys[key]}{gaps['colon']}{merge.text}")
    if not members:
        return Merge("{}", clashes)
    return Merge(f"{{{gaps['opening']}{gaps['comma'].join(members)}{gaps['closing']}}}", clashes)


def _merged_gaps(old: JsonObject, new: JsonObject, live: JsonObject) -> dict[str, str]:
    """Return the live layout, but take back what only the mistake has changed in it."""
    gaps = new.gaps | old.gaps
    for name, gap in live.gaps.items():
        if gap != new.gaps.get(name):
            gaps[name] = gap
    if gaps and "comma" not in gaps:  # No version has two members.
        space = gaps["colon"].partition(":")[2]
        gaps["comma"] = "," + (gaps["opening"] or space)
    return gaps


def _merged_order(old: JsonObject, new: JsonObject, live: JsonObject) -> list[str]:
    """Return the old and the live keys. One that only a single version has follows its predecessor there."""
    if _have_same_order(old, new) or _have_same_order(old, live):
        leading = live
        other = old
    elif _have_same_order(new, live):
        leading = old
        other = live
    else:
        raise CannotMerge
    followers: dict[str | None, list[str]] = {}
    predecessor = None
    for key in other.keys:
        if key in leading.keys:
            predecessor = key
        else:
            followers.setdefault(predecessor, []).append(key)
    order = followers.get(None, [])
    for key in leading.keys:
        order += [key, *followers.get(key, ())]
    return order


def _have_same_order(one: JsonObject, other: JsonObject) -> bool:
    ours = [key for key in one.keys if key in other.keys]
    theirs = [key for key in other.keys if key in one.keys]
    return ours == theirs
