"""Merge texts of several lines.

The lines that all three versions certainly share cut the text into sections. Each section can take the change
of the mistake or that of a later write, but not both. Adjacent changes therefore clash.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Sequence
from typing import NamedTuple

from rapidfuzz.distance import LCSseq

from jobs.repair.engine.merging.versions import CannotMerge, Versions

MAX_LINES = 10_000  # Aligning two versions takes a bit of memory for each pair of their lines.
MAX_EDITS = 200  # between two versions
MAX_RIVALS = 20  # A line with more equal ones nearby is taken to be ambiguous.
SETTING = re.compile(r"\s*([\w.-]+)\s*[:;=](?!//)")  # as in TIMEOUT=30 and TEL;TYPE=cell:555
CRLF = "\r\n"


class Section(NamedTuple):
    """The lines of each version between two shared ones, or a shared line. `start` counts live lines."""

    start: int
    old: list[str]
    new: list[str]
    live: list[str]

    @property
    def is_shared(self) -> bool:
        return self.old == self.new == self.live


def merge_lines(versions: Versions) -> str:
    """Return the merged text, or raise `CannotMerge`."""
    sections = split_sections(versions)
    if not any(section.is_shared and "".join(section.live).strip() for section in sections):
        raise CannotMerge  # The text was replaced, and not edited.
    merged: list[str] = []
    reverted: set[str] = set()
    added_later: set[str] = set()
    for section in sections:
        if section.is_shared:
            merged += section.live
        elif section.old == section.new:
            merged += section.live
            added_later |= _added(section.new, section.live)
        elif section.live in (section.new, section.old):
            merged += section.old
            reverted |= _added(section.new, section.old) | _added(section.old, section.new)
        else:
            raise CannotMerge
    if reverted & added_later:  # A lost line is back in another place, or a wrong one has moved.
        raise CannotMerge
    old_end, new_end, live_end = _line_ends(versions)
    return (old_end if live_end == new_end else live_end).join(merged)


def split_sections(versions: Versions) -> list[Section]:
    """Raise `CannotMerge` if a version has too many lines or edits."""
    old, new, live = map(str.split, versions, _line_ends(versions), strict=True)
    if max(len(old), len(new), len(live)) > MAX_LINES:
        raise CannotMerge
    in_old = _certain_matches(new, old)
    in_live = _certain_matches(new, live)
    sections = []
    old_start = new_start = live_start = 0
    for at in sorted(in_old.keys() & in_live.keys()):
        old_at = in_old[at]
        live_at = in_live[at]
        sections.append(
            Section(live_start, old[old_start:old_at], new[new_start:at], live[live_start:live_at])
        )
        sections.append(Section(live_at, [new[at]], [new[at]], [new[at]]))
        old_start = old_at + 1
        new_start = at + 1
        live_start = live_at + 1
    sections.append(Section(live_start, old[old_start:], new[new_start:], live[live_start:]))
    return sections


def _line_ends(versions: Versions) -> list[str]:
    """Return each version's line end. A browser saves with CRLF what a script has written with LF."""
    ends = []
    for text in versions:
        if CRLF in text and text.count(CRLF) != text.count("\n"):
            return ["\n"] * len(versions)  # With mixed ends, each CR stays a part of its line.
        ends.append(CRLF if CRLF in text else "\n")
    # A text of one line has no line ending to keep.
    for at, text in enumerate(versions):
        if "\n" not in text and CRLF in ends:
            ends[at] = CRLF
    return ends


def _added(before: list[str], after: list[str]) -> set[str]:
    """Return the lines and the names of settings that `after` has more often, apart from empty lines."""
    return set(_contents(after) - _contents(before)) - {""}


def _contents(lines: list[str]) -> Counter[str]:
    contents = Counter(map(str.strip, lines))
    for line in lines:
        if setting := SETTING.match(line):
            contents[setting[1]] += 1
    return contents


def _certain_matches(base: Sequence[str], other: Sequence[str]) -> dict[int, int]:
    """Return the position in `other` of each line of `base` on which all shortest edits agree.

    If one of two equal lines was deleted, nothing tells which, so neither has a position. In a run of
    matching lines, those between two certain ones are certain too.
    """
    # The library is fastest with strings, so one character stands for each line.
    characters = {line: chr(number) for number, line in enumerate({*base, *other})}
    ours = "".join(map(characters.__getitem__, base))
    theirs = "".join(map(characters.__getitem__, other))
    blocks = LCSseq.editops(ours, theirs).as_matching_blocks()
    if len(blocks) > MAX_EDITS:
        raise CannotMerge
    common = sum(block.size for block in blocks)
    certain: dict[int, int] = {}
    for block in blocks:
        matches = deque((block.a + step, block.b + step) for step in range(block.size))
        while matches and not _is_certain(ours, theirs, *matches[0], common):
            matches.popleft()
        while matches and not _is_certain(ours, theirs, *matches[-1], common):
            matches.pop()
        certain.update(matches)
    return certain


def _is_certain(ours: str, theirs: str, at: int, match: int, common: int) -> bool:
    """Return whether every alignment of `common` lines gives the line `at` a position this match."""
    before = ours[:at]
    after = ours[at + 1 :]
    if LCSseq.similarity(before + after, theirs, score_cutoff=common):
        return False
    # A line can move only as far as lines were deleted or inserted.
    reach = range(max(0, at - (len(ours) - common)), min(len(theirs), at + len(theirs) - common + 1))
    rivals = [place for place in reach if theirs[place] == ours[at] and place != match]
    if len(rivals) > MAX_RIVALS:
        return False
    for place in rivals:
        around = LCSseq.similarity(before, theirs[:place]) + LCSseq.similarity(after, theirs[place + 1 :])
        if around + 1 == common:
            return False
    return True
