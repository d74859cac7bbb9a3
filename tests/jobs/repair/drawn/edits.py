"""Drawn values, with a mistake and later edits. The model edits parts, and never compares texts."""

import copy
import json
from dataclasses import dataclass
from itertools import count

LEAVES = (
    "null", "true", "1", "1.0", "1.00", "-0.5", "9007199254740992", "9007199254740993", "1e400",
    "123456789012345678901234567890.000000000000000000001", '""', '"null"', r'"caf\u00e9"', '"café"',
    r'"\ud83d\ude00"', r'"a\"b\\c\r\n"', '"{}"', "[]", "[1, [2]]", '[{"a": null}]',
)  # fmt: skip
KEYS = ('"plan"', '"theme"', '"a"', '"ü"', r'"\u00e4"', '""', '"x.y"', r'"q\""', '"long key"')
# The text after a key, that between members, and the indentation.
LAYOUTS = ((":", ",", ""), (": ", ", ", ""), (": ", ",", "  "), (" : ", ",", "\t"))
REPEATED = ("", "", "END", "- item", "x")
DELETE = None
fresh = count()


@dataclass
class Case:
    """The texts of a value. `later` has one for each edit, and `repaired` is the last without the mistake."""

    old: str
    wrong: str
    later: list[str]
    repaired: str
    must_conflict: bool
    may_conflict: bool = False


def draw_json(random):
    layout = random.choice(LAYOUTS)
    old = _draw_object(random, depth=0)
    mistake, first, second = _draw_json_edits(random, old)
    must_conflict = random.random() < 0.25
    if must_conflict:
        path, value = random.choice(mistake)
        before = _value_at(old, path)
        # A key that is null is not one that is missing, and neither large numbers nor digits are rounded.
        candidates = [DELETE, "null", "9007199254740992", "9007199254740993", "1", "1.0", "true"]
        second = [(path, random.choice([one for one in candidates if one not in (before, value)]))]
    states = [_edited(old, edits) for edits in ([], mistake, mistake + first, mistake + first + second)]
    texts = [_json_text(state, layout) for state in (*states, _edited(old, first + second))]
    # A value that has lost all its keys was replaced rather than edited.
    is_replaced = any(states[1] and state and not states[1].keys() & state.keys() for state in states[2:])
    return Case(texts[0], texts[1], texts[2:4], texts[4], must_conflict, is_replaced)


def _draw_object(random, depth):
    members = {}
    for key in random.sample(KEYS, random.randint(0 if depth else 1, 5)):
        is_object = depth < 3 and random.random() < 0.3
        members[key] = _draw_object(random, depth + 1) if is_object else random.choice(LEAVES)
    return members


def _draw_json_edits(random, old):
    """Return three lists of edits. No path is the start of another."""
    paths = list(_paths(old, ()))
    random.shuffle(paths)
    paths += [(f'"spare {number}"',) for number in range(3)]
    chosen = []
    for path in paths:
        if not any(path[: len(other)] == other or other[: len(path)] == path for other in chosen):
            chosen.append(path)
    edits = []
    for path in chosen[: random.randint(3, 6)]:
        before = _value_at(old, path)
        values = [DELETE, DELETE, DELETE, "null", *LEAVES]
        others = [one for one in values if _meaning(one) != _meaning(before)]
        edits.append((path, random.choice(others)))
    return edits[2:], edits[:1], edits[1:2]


def _meaning(value):
    """Two spellings of one string are the same value."""
    return ("text", json.loads(value)) if isinstance(value, str) and value.startswith('"') else value


def _paths(members, start):
    yield (*start, f'"new {next(fresh)}"')
    for key, value in members.items():
        yield (*start, key)
        if isinstance(value, dict):
            yield from _paths(value, (*start, key))


def _value_at(members, path):
    for key in path:
        members = members.get(key)
    return members


def _edited(members, edits):
    members = copy.deepcopy(members)
    for path, value in edits:
        parent = _value_at(members, path[:-1])
        if value is DELETE:
            parent.pop(path[-1], None)
        else:
            parent[path[-1]] = value
    return members


def _json_text(value, layout, depth=0):
    if not isinstance(value, dict):
        return value
    colon, comma, indent = layout
    inner, outer = (f"\r\n{indent * level}" if indent else "" for level in (depth + 1, depth))
    members = [f"{key}{colon}{_json_text(one, layout, depth + 1)}" for key, one in value.items()]
    return f"{{{inner}{(comma + inner).join(members)}{outer}}}" if members else "{}"


def draw_lines(random):
    end = random.choice(["\n", "\r\n"])
    last = random.choice(["", end])
    has_repeats = random.random() < 0.5
    old = []
    for number in range(random.randint(14, 30)):
        old.append(random.choice(REPEATED) if has_repeats and random.random() < 0.7 else f"línea {number}")
    places = random.sample(range(random.randrange(2), len(old), 3), 4)
    edits = [(place, _draw_replacement(random, old[place])) for place in places]
    mistake, first, second = dict(edits[2:]), dict(edits[:1]), dict(edits[1:2])
    must_conflict = random.random() < 0.25
    if must_conflict:
        mistake[places[2]] = [f"wrong {next(fresh)}"]
        second = {places[2]: [f"edited {next(fresh)}"]}
    texts = []
    for changes in ({}, mistake, mistake | first, mistake | first | second, first | second):
        lines = []
        for place, line in enumerate(old):
            lines += changes.get(place, [line])
        texts.append(end.join(lines) + last)
    return Case(texts[0], texts[1], texts[2:4], texts[4], must_conflict, has_repeats)


def _draw_replacement(random, line):
    """Return the lines that take the place of one, which is deleted, changed, or followed by new ones."""
    new = [f"new {next(fresh)}" for _ in range(random.randint(1, 2))]
    return random.choice([[], new, [line, *new]])
