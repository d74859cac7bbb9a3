"""The input and the result of a merge."""

from __future__ import annotations

from typing import NamedTuple

MAX_CHARS = 5_000_000  # of one version


class Versions(NamedTuple):
    """A value, or a part of one, as text. A JSON key that is missing has the text ""."""

    old: str
    new: str
    live: str


class Merge(NamedTuple):
    """`clashes` are the parts that both the mistake and a later write changed. `text` has their live form."""

    text: str
    clashes: list[Versions]


class CannotMerge(Exception):
    """No part of the value can be changed safely."""
