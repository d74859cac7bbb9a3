"""Choose how the versions of a value are merged, by what they contain."""

from __future__ import annotations

import re

from rapidfuzz.distance import Indel

from jobs.repair.engine.merging import json_objects
from jobs.repair.engine.merging.json_objects import Value
from jobs.repair.engine.merging.lines import merge_lines
from jobs.repair.engine.merging.versions import MAX_CHARS, CannotMerge, Merge, Versions

# In these formats, one line can change the meaning of distant ones, or a length or signature covers them.
WHOLE_FORMATS = (
    re.compile(r"\A[\s\ufeff]*<[\s\S]*>\s*\Z"),  # XML and HTML
    re.compile(r'\bs:\d+:"'),  # a string that PHP has serialized
    re.compile("-----BEGIN "),  # PEM and PGP
    re.compile(r"\A[\w+/=-]{60,}\r?\n[\w+/=\r\n-]*\Z", re.ASCII),  # Base64 and hexadecimal digits
)
YAML_KEY = re.compile(r"""---|[\w"'<:][^:]*:(\s|$)""")
YAML_OTHER_LINE = re.compile(r"$|[\s#%]|-(\s|$)|\.\.\.")
WORD = re.compile(r'[^\s",:;<>\[\]{}]+')
MAX_WORDS = 100_000  # Comparing more is slow, and nobody replaces so long a text manually.
MIN_SIMILARITY = 0.5


def merge_value(versions: Versions) -> Merge:
    """Return the live value without the mistake. If no part of it can be changed, it clashes as a whole."""
    try:
        return _merge(versions)
    except CannotMerge, RecursionError:
        return Merge(versions.live, [versions])


def _merge(versions: Versions) -> Merge:
    if max(map(len, versions)) > MAX_CHARS:
        raise CannotMerge
    old, new, live = map(json_objects.parse, versions)
    if old and new and live:
        if _is_replaced(new, live):
            raise CannotMerge
        merge = json_objects.merge_json(old, new, live)
        before, _, after = versions.live.partition(live.text)
        return Merge(before + merge.text + after, merge.clashes)
    if old or new or live or any(map(_depends_on_its_whole, versions)):
        raise CannotMerge
    return Merge(merge_lines(versions), [])


def _is_replaced(new: Value, live: Value) -> bool:
    """Return whether an object has only other keys now, as that of another row with the same key would."""
    has_keys = new.is_object and live.is_object and bool(new.parsed) and bool(live.parsed)
    return has_keys and new.parsed.keys().isdisjoint(live.parsed)


def _depends_on_its_whole(text: str) -> bool:
    return any(pattern.search(text) for pattern in WHOLE_FORMATS) or _is_yaml(text)


def _is_yaml(text: str) -> bool:
    """Return whether each line that is not indented is a key, an item of a list or a comment."""
    has_key = False
    for line in text.splitlines():
        if YAML_KEY.match(line):
            has_key = True
        elif not YAML_OTHER_LINE.match(line):
            return False
    return has_key


def still_has_mistake(versions: Versions) -> bool:
    """Return whether the later write only edited the wrong value, instead of replacing or correcting it.

    A text's words are then mostly those of the wrong value, and closer to that than to the old one. An
    application adds to the array or object that it finds, so any member that is still lost or wrong counts.
    """
    old, new, live = (WORD.findall(text) for text in versions)
    if versions.old.startswith(("[", "{")):
        lost = set(old) - set(new)
        wrong = set(new) - set(old)
        if lost.difference(live) or wrong.intersection(live):
            return True
    if max(len(old), len(new), len(live)) > MAX_WORDS:
        return True
    is_edit = bool(new) and Indel.normalized_similarity(new, live) >= MIN_SIMILARITY
    return is_edit and Indel.distance(new, live) < Indel.distance(old, live)
