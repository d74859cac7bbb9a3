"""Compare the conditions of policies, which PostgreSQL prints differently once they have been restored."""

from __future__ import annotations

import re

QUOTED = re.compile(r"""(?:'[^']*+')++|(?:"[^"]*+")++""")
NEEDLESSLY_QUOTED = re.compile(r'"[a-z_][a-z0-9_]*"')
CAST = r"::[\w.]+(?: [a-z]+)*(?:\([\d,]+\))?"
ARRAY = re.compile(rf"\(ARRAY\[([^\[\]]*)\]\){CAST}\[\]|ARRAY\[([^\[\]]*)\]")
CAST_OR_PARENTHESIS = re.compile(rf"{CAST}|[()]")
NAMED_CAST = re.compile(rf"({CAST}) AS \w+")
WORD = re.compile(r"\w+|\S")

Group = list["str | Group"]  # the words between two parentheses


def is_same_condition(first: str, second: str) -> bool:
    """Return whether two conditions, as PostgreSQL prints them, differ only as a dump and a restore cause."""
    return first == second or _outline(first) == _outline(second)


def _outline(condition: str) -> Group:
    text = QUOTED.sub(_as_word, condition)
    # A restore moves an array's cast to its elements, and names a subquery's constant after its type.
    text = ARRAY.sub(_without_casts, text)
    text = NAMED_CAST.sub(r"\1", text)
    open_groups: list[Group] = [[]]
    for word in WORD.findall(text):
        if word == "(":
            open_groups.append([])
        elif word == ")" and len(open_groups) > 1:
            group = open_groups.pop()
            open_groups[-1].append(_flatten(group))
        else:
            open_groups[-1].append(word)
    return [*open_groups]


def _as_word(quoted: re.Match[str]) -> str:
    """Return a literal or a quoted name as one word, so that its characters are not taken for syntax."""
    if NEEDLESSLY_QUOTED.fullmatch(quoted[0]):
        return quoted[0].strip('"')
    return f"Q{quoted[0].encode(errors='backslashreplace').hex()}"


def _without_casts(array: re.Match[str]) -> str:
    elements = CAST_OR_PARENTHESIS.sub("", array[1] or array[2] or "")
    return f"ARRAY[{elements}]"


def _flatten(group: Group) -> Group:
    """Turn `(a AND b) AND c`, which BETWEEN leaves behind, into `a AND b AND c`. The same goes for OR."""
    match group:
        case [list(first), "AND" | "OR" as operator, *rest] if operator in first:
            return [*first, operator, *rest]
    return group
