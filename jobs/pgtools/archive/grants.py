"""Extraction of the roles, other than owners, that an archive's statements refer to.

The statements are only parsed, never executed.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, takewhile

from .sql import LONGEST, Token, beginning

STARTS = frozenset({"TO", "FROM"})
ENDS = frozenset({"WITH", "USING"})
SEMICOLON, COMMA = Token("sign", ";"), Token("sign", ",")
NOBODY = frozenset({"PUBLIC", "GROUP", "CURRENT_USER", "SESSION_USER", "CURRENT_ROLE"})


def grantees(kind: str, definition: str) -> set[str]:
    """Return the roles that an entry's definition refers to, excluding PUBLIC.

    Only ACL, DEFAULT ACL, POLICY and USER MAPPING entries refer to any.
    """
    if kind in {"ACL", "DEFAULT ACL"}:
        return {role for statement in _statements(definition) for role in _of_grant(statement)}
    if kind == "POLICY":
        return set(_after(list(takewhile(_before_expression, beginning(definition))), frozenset({"TO"})))
    if kind == "USER MAPPING":
        return {role.value for role in islice(beginning(definition), 4, 5) if role.keyword not in NOBODY}
    return set()


def _of_grant(statement: list[Token]) -> list[str]:
    """Return the roles in one statement of an ACL entry.

    This handles GRANT ... TO and REVOKE ... FROM, optionally after ALTER DEFAULT PRIVILEGES FOR ROLE. It also
    handles SET SESSION AUTHORIZATION, which pg_dump writes around privileges granted by a role other than the
    owner.
    """
    words = [token.keyword for token in statement]
    if words[:3] == ["SET", "SESSION", "AUTHORIZATION"]:
        return [token.value for token in statement[3:4] if token.keyword != "DEFAULT"]
    found = _after(statement, STARTS)
    if words[:5] == ["ALTER", "DEFAULT", "PRIVILEGES", "FOR", "ROLE"]:
        found += [token.value for token in statement[5:6]]
    return found


def _after(statement: list[Token], starts: frozenset[str]) -> list[str]:
    """Return the list of roles that follows the last occurrence of any keyword in `starts`."""
    at = max((n for n, token in enumerate(statement) if token.keyword in starts), default=len(statement))
    roles = takewhile(lambda token: token != SEMICOLON and token.keyword not in ENDS, statement[at + 1 :])
    return [role.value for role in roles if role != COMMA and role.keyword not in NOBODY]


def _before_expression(token: Token) -> bool:
    """Return False at the start of a policy's expressions, which come last and are not parsed."""
    return token.keyword not in {"USING", "WITH"}


def _statements(definition: str) -> Iterator[list[Token]]:
    statement: list[Token] = []
    for token in beginning(definition):
        if token == SEMICOLON:
            yield statement
            statement = []
        else:
            statement.append(token)
    if len(definition) <= LONGEST:  # otherwise it was truncated, possibly within a name
        yield statement
