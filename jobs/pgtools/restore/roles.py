"""Statements that recreate selected roles on another server from a server's saved globals.

The pg_dumpall output is never executed. It is parsed, and new statements are built from its names and values.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field
from itertools import pairwise

from jobs.pgtools.archive.entry import CLIENT_ENCODING, TextDecoder
from jobs.pgtools.archive.sql_tokens import Token, split_statements, tokenize
from jobs.pgtools.errors import PgToolsError
from jobs.util.text import quote_identifier

# Only a superuser may grant these. From version 16 on, other roles cannot even specify their NO forms.
PRIVILEGED_ATTRIBUTES = ("SUPERUSER", "CREATEROLE", "CREATEDB", "REPLICATION", "BYPASSRLS")
ORDINARY_ATTRIBUTES = frozenset({"INHERIT", "NOINHERIT", "LOGIN", "NOLOGIN"})
HEAD_BYTES = 10_000


class RolesNotSaved(PgToolsError):
    """Some of the required roles are not in the saved globals."""


@dataclass(frozen=True)
class RoleStatement:
    """One statement that creates or configures `role`.

    `sql` may contain a password hash. `downgraded` means that some of the role's original attributes are
    withheld. `optional` means that if the statement fails, the role still exists and only lacks a setting or
    membership.
    """

    role: str
    sql: str = field(repr=False)
    downgraded: bool = False
    optional: bool = False


def role_statements(globals_sql: bytes, roles: Set[str], *, superuser: bool = False) -> list[RoleStatement]:
    """Return statements that create `roles`, then apply their settings and mutual memberships.

    All roles are created first, so their order does not matter. No role becomes a superuser.

    `superuser` says whether a superuser will run the statements. If not, no role gets any of
    `PRIVILEGED_ATTRIBUTES`, and each role is granted to the current user, who could not otherwise assign
    objects to it. Raise `RolesNotSaved` if a role is not in the globals.
    """
    created: dict[str, RoleStatement] = {}
    settings: list[RoleStatement] = []
    members: list[RoleStatement] = []
    for statement in _parse_globals(globals_sql):
        first, second, _, fourth = [*(token.keyword for token in statement[:4]), "", "", "", ""][:4]
        name = statement[2].value if len(statement) > 2 and second == "ROLE" else ""
        if first == "CREATE" and name in roles:
            created.setdefault(name, RoleStatement(name, f"CREATE ROLE {quote_identifier(name)}"))
        elif (first, fourth) == ("ALTER", "WITH") and name in created:
            created[name] = _with_attributes(name, statement[4:], superuser=superuser)
        elif (first, fourth) == ("ALTER", "SET") and name in created:
            settings.append(RoleStatement(name, _render_tokens(statement), optional=True))
        elif first == "GRANT":
            members += _membership(statement, roles)
    if missing := sorted(roles - created.keys()):
        raise RolesNotSaved(
            f"The saved role definitions do not include {', '.join(map(quote_identifier, missing))}. Create "
            "the missing roles manually, or use `--missing-roles skip`."
        )
    own = [] if superuser else [_grant_to_self(role) for role in created]
    return [*created.values(), *own, *settings, *members]


def saved_role_names(globals_sql: bytes) -> set[str]:
    """Return the names of all roles in the saved globals."""
    found = (statement for statement in _parse_globals(globals_sql) if len(statement) > 2)
    return {three.value for one, two, three, *_ in found if (one.keyword, two.keyword) == ("CREATE", "ROLE")}


def _parse_globals(globals_sql: bytes) -> Iterator[list[Token]]:
    texts = TextDecoder()
    for match in CLIENT_ENCODING.finditer(globals_sql[:HEAD_BYTES].decode("ascii", "replace")):
        texts.set_encoding(match[0])
    return split_statements(tokenize(texts(globals_sql)), keep_unterminated=False)


def _with_attributes(name: str, attributes: list[Token], *, superuser: bool) -> RoleStatement:
    kept: list[str] = []
    downgraded = False
    for at, token in enumerate(attributes):
        following = attributes[at + 1 :]
        privilege = token.keyword.removeprefix("NO")
        if token.keyword in ORDINARY_ATTRIBUTES:
            kept.append(token.keyword)
        elif privilege in PRIVILEGED_ATTRIBUTES:
            refused = token.keyword == privilege and (privilege == "SUPERUSER" or not superuser)
            downgraded = downgraded or refused
            kept += [f"NO{privilege}" if refused else token.keyword] if superuser else []
        elif token.keyword == "LIMIT":
            limit = (part.value for part in following[:2] if part.kind == "number" or part == ("sign", "-"))
            kept.append(f"CONNECTION LIMIT {''.join(limit)}")
        elif token.keyword in ("PASSWORD", "UNTIL") and following and following[0].kind == "text":
            words = "PASSWORD" if token.keyword == "PASSWORD" else "VALID UNTIL"
            kept.append(f"{words} {_quote_literal(following[0].value)}")
    return RoleStatement(name, f"CREATE ROLE {quote_identifier(name)} WITH {' '.join(kept)}", downgraded)


def _membership(statement: list[Token], roles: Set[str]) -> Iterator[RoleStatement]:
    """Rebuild `GRANT role TO member [WITH ...]` if both are in `roles`, ignoring GRANTED BY."""
    if len(statement) < 4 or statement[2].keyword != "TO":
        return
    role, member = statement[1].value, statement[3].value
    if not {role, member} <= roles:
        return
    words = [token.keyword for token in statement[4:]]
    options = ["ADMIN OPTION"] if "ADMIN" in words else []
    # INHERIT and SET default to true, which is the only behavior before version 16.
    options += [f"{word} FALSE" for word, value in pairwise(words) if value == "FALSE"]
    sql = f"GRANT {quote_identifier(role)} TO {quote_identifier(member)}"
    yield RoleStatement(member, f"{sql} WITH {', '.join(options)}" if options else sql, optional=True)


def _grant_to_self(role: str) -> RoleStatement:
    return RoleStatement(role, f"GRANT {quote_identifier(role)} TO CURRENT_USER")


def _render_tokens(statement: Iterable[Token]) -> str:
    """Join tokens into SQL, quoting each one again. An escape string keeps its E prefix."""
    parts: list[str] = []
    for token in statement:
        escaped = token.kind == "text" and parts[-1:] == ["E"]
        text = {"name": quote_identifier, "text": _quote_literal}.get(token.kind, str)(token.value)
        parts = [*parts[:-1], f"E{text}"] if escaped else [*parts, text]
    return " ".join(parts)


def _quote_literal(text: str) -> str:
    doubled = text.replace("'", "''")
    return f"'{doubled}'"
