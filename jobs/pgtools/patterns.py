"""psql name patterns, as pg_dump interprets them (patternToSQLRegex in src/fe_utils/string_utils.c)."""

from __future__ import annotations

SPECIAL = frozenset("|*+?()[]{}.^$\\")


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
        else:
            parts[-1] += _translate_quoted(character) if quoted else _translate_unquoted(character, following)
    return tuple(f"^({part})$" for part in parts)


def pattern_problem(pattern: str, dots: int) -> str:
    """Return why pg_dump would reject the pattern, or "" if it is valid.

    `dots` is the maximum number of separating dots.
    """
    if not pattern.strip():
        return "is empty"
    if pattern.count('"') % 2:
        return "has a double quote that is not closed"
    if len(to_regexes(pattern)) > dots + 1:
        return 'has too many dots (a dot that belongs to a name needs double quotes, as in "a.b")'
    return ""


def _translate_quoted(character: str) -> str:
    return f"\\{character}" if character in SPECIAL else character


def _translate_unquoted(character: str, following: str) -> str:
    if character in "*?":
        return ".*" if character == "*" else "."
    if character == "$" or (character == "[" and following == "]"):
        return f"\\{character}"
    return character.lower() if character.isascii() else character
