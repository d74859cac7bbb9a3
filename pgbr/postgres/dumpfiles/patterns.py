"""psql name patterns: validation, conversion to regular expressions, and matching without a server.

The syntax is pg_dump's (patternToSQLRegex in src/fe_utils/string_utils.c).
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterable, Sequence

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.util.groups import group_by
from pgbr.util.text import format_names, quote_identifier

PLAIN_NAME = re.compile(r"[a-z_][a-z0-9_]*")
SPECIAL = frozenset("|*+?()[]{}.^$\\")

# The wildcards of a pattern. Every other element is a single literal character.
ANY_CHAR, ANY_STRING = "one", "many"
# PostgreSQL names have at most 63 bytes. A name longer than this limit never matches.
MAX_NAME_CHARS = 1000
UPPERCASE_ADVICE = (
    """Put names with uppercase letters in double quotes. For Orders, type '"Orders"' in a shell."""
)


def name_pattern(*parts: str) -> str:
    """Return the text that selects exactly this table or column, given the parts of its name."""
    return ".".join(one if PLAIN_NAME.fullmatch(one) else quote_identifier(one) for one in parts)


def to_regexes(pattern: str) -> tuple[str, ...]:
    """Convert each dot-separated part of a pattern to an anchored PostgreSQL regular expression.

    Outside double quotes, letters are folded to lower case, * and ? are wildcards, and other regular
    expression operators keep their meaning. Inside double quotes, every character is literal.
    """
    parts = [""]
    quoted = False
    index = 0
    while index < len(pattern):
        character = pattern[index]
        following = pattern[index + 1 : index + 2]
        index += 1
        if character == '"':
            if quoted and following == '"':
                parts[-1] += '"'
                index += 1
            else:
                quoted = not quoted
        elif not quoted and character == ".":
            parts.append("")
        elif quoted:
            parts[-1] += f"\\{character}" if character in SPECIAL else character
        else:
            parts[-1] += _translate_unquoted(character, following)
    return tuple(f"^({part})$" for part in parts)


def pattern_problem(pattern: str, dots: int) -> str:
    """Return why pg_dump would reject the pattern, or "" if it is valid.

    `dots` is the maximum number of separating dots.
    """
    if not pattern.strip():
        return "is empty"
    if pattern.count('"') % 2:
        return "has an unclosed double quote"
    if len(to_regexes(pattern)) > dots + 1:
        return 'has too many dots (quote a name that contains a dot, as in "a.b")'
    return ""


def _translate_unquoted(character: str, following: str) -> str:
    if character in "*?":
        return ".*" if character == "*" else "."
    if character == "$" or (character == "[" and following == "]"):
        return f"\\{character}"
    return character.lower() if character.isascii() else character


class NamePattern:
    """A psql pattern of the form `name` or `schema.name`.

    The wildcards are * and ?, and letters outside double quotes are folded to lower case. Raise
    `InvalidFlags` if psql would treat a character as any other regular expression operator.
    """

    def __init__(self, text: str, dots: int) -> None:
        if problem := pattern_problem(text, dots):
            raise InvalidFlags([f"The pattern {text!r} {problem}."])
        *schemas, name = (_parse_elements(regex, text) for regex in to_regexes(text))
        self.text = text
        self._name = name
        self._schema = schemas[-1] if schemas else [ANY_STRING]
        self.exact_name = _without_wildcards(name)
        self.exact_schema = _without_wildcards(self._schema)
        self._is_bare = not schemas and self.exact_name is not None

    def matches(self, schema: str, name: str) -> bool:
        return _glob_matches(self._name, name) and _glob_matches(self._schema, schema)

    def require_unambiguous(self, tables: Iterable[tuple[str, str]]) -> None:
        """Raise `InvalidFlags` if this is a name without a schema or wildcards that several tables have.

        psql would take the first on the `search_path`, which a dump does not have.
        """
        matching = [table for table in tables if self._is_bare and self.matches(*table)]
        if len(matching) < 2:
            return
        matching.sort(key=lambda table: (table[0] != "public", table))
        schemas = format_names(schema for schema, _ in matching)
        one = shlex.quote(name_pattern(*matching[0]))
        every = shlex.quote(f"*.{self.text}")
        advice = f"Add the schema, as in `--table {one}`, or select all of them with `--table {every}`."
        raise InvalidFlags([f"The table {self.text} is in several schemas: {schemas}. {advice}"])


class NameIndex:
    """Pairs of a schema and a name, arranged so that a pattern need not be compared with all of them."""

    def __init__(self, keys: Collection[tuple[str, str]]) -> None:
        self._keys = keys
        self._by_schema = group_by(keys, lambda key: key[0])
        self._by_name = group_by(keys, lambda key: key[1])

    def candidates(self, pattern: NamePattern) -> Collection[tuple[str, str]]:
        """Return some of the pairs, which include all that the pattern matches."""
        choices = [self._keys]
        if pattern.exact_schema is not None:
            choices.append(self._by_schema[pattern.exact_schema])
        if pattern.exact_name is not None:
            choices.append(self._by_name[pattern.exact_name])
        return min(choices, key=len)


def _without_wildcards(elements: list[str]) -> str | None:
    return "".join(elements) if {ANY_CHAR, ANY_STRING}.isdisjoint(elements) else None


def _parse_elements(regex: str, text: str) -> list[str]:
    """Convert a `^(...)$` expression from `to_regexes` into literal characters and wildcards."""
    inside = regex[2:-2]
    found: list[str] = []
    at = 0
    while at < len(inside):
        letter, following = inside[at], inside[at + 1 : at + 2]
        at += 1
        if letter == "\\" and following:
            found.append(following)
            at += 1
        elif letter == "." and following == "*":
            found.append(ANY_STRING)
            at += 1
        elif letter == ".":
            found.append(ANY_CHAR)
        elif letter in SPECIAL:
            raise InvalidFlags(
                [f"The pattern {text!r} contains {letter!r}. Use * and ?, or put the name in double quotes."]
            )
        else:
            found.append(letter)
    return found


def _glob_matches(elements: Sequence[str], name: str) -> bool:
    """Return whether `name` matches the pattern's elements.

    On a mismatch it is enough to let the most recent * consume one more character.
    """
    if len(name) > MAX_NAME_CHARS:
        return False
    element = at = resume = 0
    many = -1
    while at < len(name):
        expected = elements[element] if element < len(elements) else ""
        if expected == ANY_STRING:
            many, resume = element, at
            element += 1
        elif expected in (ANY_CHAR, name[at]):
            element += 1
            at += 1
        elif many >= 0:
            resume += 1
            element, at = many + 1, resume
        else:
            return False
    return all(expected == ANY_STRING for expected in elements[element:])
