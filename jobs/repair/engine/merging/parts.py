"""List the keys or lines of a value that the mistake changed, so that a sample need not show all of it."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from jobs.repair.engine.merging import json_objects
from jobs.repair.engine.merging.json_objects import Value
from jobs.repair.engine.merging.lines import split_sections
from jobs.repair.engine.merging.versions import MAX_CHARS, CannotMerge, Versions
from jobs.repair.engine.model.secret_values import SECRET_FORM
from jobs.repair.engine.model.value_parts import MAX_PARTS, ValuePart, shortened


def changed_parts(column: str, versions: Versions) -> list[ValuePart]:
    """Return none if the value is better shown whole. One more than `MAX_PARTS` says that there are more."""
    if max(map(len, versions)) > MAX_CHARS:
        return []
    try:
        found = list(islice(_parts(versions), MAX_PARTS + 1))
    except CannotMerge, RecursionError:
        return []
    return [ValuePart(column, path, *map(shortened, texts)) for path, texts in found]


def _parts(versions: Versions) -> Iterator[tuple[list[str], list[str | None]]]:
    old, new, live = map(json_objects.parse, versions)
    if old and new and live:
        if old.is_object and new.is_object and live.is_object:
            yield from _keys([], old, new, live)
    elif not any(map(_has_secret_of_several_lines, versions)):
        yield from _lines(versions)


def _has_secret_of_several_lines(text: str) -> bool:
    """One line of a private key no longer has the form by which it is masked."""
    if "-----BEGIN " not in text:  # No other form has several lines, and searching for all of them is slow.
        return False
    return any("\n" in secret for secret in SECRET_FORM.findall(text))


def _keys(
    path: list[str], old: Value, new: Value, live: Value
) -> Iterator[tuple[list[str], list[str | None]]]:
    if old.parsed == new.parsed:
        return
    if not (old.is_object and new.is_object and live.is_object):
        yield path, [value.text or None for value in (old, new, live)]
        return
    objects = [json_objects.split_object(value) for value in (old, new, live)]
    for key in old.parsed | new.parsed:
        yield from _keys([*path, key], *(one.get(key) for one in objects))


def _lines(versions: Versions) -> Iterator[tuple[list[str], list[str | None]]]:
    sections = split_sections(versions)
    if len(sections) == 1:
        return
    for section in sections:
        if section.old != section.new:
            sides = (section.old, section.new, section.live)
            yield [f"line {section.start + 1}"], ["\n".join(lines) if lines else None for lines in sides]
