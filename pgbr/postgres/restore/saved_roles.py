"""The roles in a server's saved globals, and which of them have rights in a database.

The pg_dumpall output is never executed. It is parsed, and new statements are built from its names and values.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field
from itertools import pairwise

from pgbr.postgres.dumpfiles.archive.entry import CLIENT_ENCODING, TextDecoder
from pgbr.postgres.dumpfiles.archive.sql_tokens import Token, split_statements, tokenize
from pgbr.util.groups import group_by
from pgbr.util.text import quote_identifier

PRIVILEGED_ATTRIBUTES = frozenset({"SUPERUSER", "CREATEROLE", "CREATEDB", "REPLICATION", "BYPASSRLS"})
ATTRIBUTES = PRIVILEGED_ATTRIBUTES | {"LOGIN", "NOINHERIT"}  # all that differ from CREATE ROLE's defaults
# Their members have rights in every database, although no dump names them.
ALL_DATA_ROLES = frozenset({"pg_read_all_data", "pg_write_all_data"})
HEAD_BYTES = 10_000
# These match pg_dumpall's output. A statement includes the comments before it.
STATEMENT = re.compile(rb"""(?:--[^\n]*+|'[^']*+'|"[^"]*+"|[^;])*+;""")
ALTER_ROLE = re.compile(rb'(?:\s|--[^\n]*+)*+ALTER ROLE ((?:"[^"]*+")++|\S++) (?=(WITH|SET) )')
PASSWORD = re.compile(rb"PASSWORD E?(?:'[^']*+')++")
# What `omit_unrelated_secrets` leaves. It is a comment, so that psql can still run the file.
OMISSION = re.compile(r"/\* (OMITTED (?:PASSWORD|SETTINGS)) \*/")


@dataclass
class SavedRole:
    """A role's definition.

    - `attributes`: those of `ATTRIBUTES` that it has.
    - `clauses`: the SQL for its connection limit, expiry and password hash.
    - `settings`: an ALTER ROLE statement by the name of the setting. Their values may be secrets.
    - `parameter_grants`: the GRANT ... ON PARAMETER statements in its favor.
    - `omitted`: "PASSWORD" and "SETTINGS" if it has these, but they were not saved.
    """

    name: str
    attributes: set[str] = field(default_factory=set)
    clauses: dict[str, str] = field(default_factory=dict, repr=False)
    settings: dict[str, str] = field(default_factory=dict, repr=False)
    parameter_grants: list[str] = field(default_factory=list)
    omitted: set[str] = field(default_factory=set)

    @property
    def is_login(self) -> bool:
        return "LOGIN" in self.attributes

    def create_statement(self) -> str:
        """Return the CREATE ROLE statement, which may contain a password hash."""
        words = [*sorted(self.attributes), *self.clauses.values()]
        return " ".join(["CREATE ROLE", quote_identifier(self.name), *words])


@dataclass(frozen=True)
class Membership:
    """The membership of `member` in `group`.

    `inherit` is None before PostgreSQL 16, where the member's own attribute decides.
    """

    group: str
    member: str
    admin: bool = False
    inherit: bool | None = None
    may_set: bool = True

    @property
    def gives_rights(self) -> bool:
        """Whether the member can use the group's rights. From 16 on, a role's creator only administers it."""
        return self.may_set or self.inherit is not False

    def statement(self, *, with_options: bool) -> str:
        """Return the GRANT statement. `with_options` adds INHERIT and SET, which need PostgreSQL 16."""
        options = ["ADMIN OPTION"] if self.admin else []
        if with_options:
            options += [] if self.inherit is None else [f"INHERIT {str(self.inherit).upper()}"]
            options += [] if self.may_set else ["SET FALSE"]
        grant = f"GRANT {quote_identifier(self.group)} TO {quote_identifier(self.member)}"
        return f"{grant} WITH {', '.join(options)}" if options else grant


@dataclass
class SavedRoles:
    """The roles of a server by name, and their memberships by (group, member)."""

    roles: dict[str, SavedRole] = field(default_factory=dict)
    memberships: dict[tuple[str, str], Membership] = field(default_factory=dict)

    @property
    def has_passwords(self) -> bool:
        """Whether any role has a password. None does if pg_dumpall could not read them."""
        return any("PASSWORD" in {*role.clauses, *role.omitted} for role in self.roles.values())

    def with_members(self, names: Iterable[str]) -> set[str]:
        """Return `names` and all roles that have their rights through membership."""
        pairs = (pair for pair, one in self.memberships.items() if one.gives_rights)
        return RoleGraph(pairs).reachable(names)

    def with_groups(self, names: Iterable[str], ignored_members: Set[str]) -> set[str]:
        """Return `names` and all roles whose rights they have, other than through `ignored_members`."""
        usable = (one for one in self.memberships.values() if one.gives_rights)
        pairs = ((one.member, one.group) for one in usable if one.member not in ignored_members)
        return RoleGraph(pairs).reachable(names)


class RoleGraph:
    """Steps from one role to another, such as from a member to its group."""

    def __init__(self, steps: Iterable[tuple[str, str]]) -> None:
        self._steps_from = group_by(steps, lambda step: step[0])

    def reachable(self, starts: Iterable[str]) -> set[str]:
        """Return `starts` and every role that a chain of steps leads to."""
        found: set[str] = set()
        pending = list(starts)
        while pending:
            name = pending.pop()
            if name not in found:
                found.add(name)
                pending += [successor for _, successor in self._steps_from[name]]
        return found


def parse_roles(globals_sql: bytes) -> SavedRoles:
    """Return the roles and memberships in pg_dumpall's output, ignoring all other statements."""
    saved = SavedRoles()
    for statement in _split_globals(globals_sql):
        if len(statement) < 3:
            continue
        words = [*(token.keyword for token in statement), ""]
        name = statement[2].value
        if words[:2] == ["CREATE", "ROLE"]:
            _read_attributes(saved.roles.setdefault(name, SavedRole(name)), statement[3:])
        elif words[:2] == ["ALTER", "ROLE"] and name in saved.roles:
            if words[3] == "WITH":
                _read_attributes(saved.roles[name], statement[4:])
            elif words[3] == "SET" and len(statement) > 4:
                saved.roles[name].settings[statement[4].value] = _render_tokens(statement)
        elif words[0] == "GRANT" and words[2] == "TO" and len(statement) > 3:
            _add_membership(saved, statement[1].value, statement[3].value, words[4:])
        elif words[0] == "GRANT" and ("ON", "PARAMETER") in pairwise(words):
            for before, token in pairwise(statement):
                if before.keyword == "TO" and token.value in saved.roles:
                    saved.roles[token.value].parameter_grants.append(_render_tokens(statement))
    return saved


def saved_role_names(globals_sql: bytes) -> set[str]:
    """Return the names of all roles in the saved globals."""
    return set(parse_roles(globals_sql).roles)


def logins_with_rights(globals_sql: bytes, named: Iterable[str]) -> list[str]:
    """Return the logins that have rights in a database whose objects and grants name the roles `named`."""
    saved = parse_roles(globals_sql)
    holders = saved.with_members({*named, *ALL_DATA_ROLES})
    return sorted(name for name, role in saved.roles.items() if role.is_login and name in holders)


def omit_unrelated_secrets(globals_sql: bytes, named: Iterable[str]) -> bytes:
    """Remove the password hashes and settings of the roles that no restore of a database would create.

    `named` are the roles that the database's objects and grants name. All else stays, byte for byte.
    """
    saved, decode = parse_roles(globals_sql), _decoder(globals_sql)
    related = saved.with_groups(saved.with_members({*named, *ALL_DATA_ROLES}), ignored_members=set())
    unrelated = saved.roles.keys() - related

    def clean(found: re.Match[bytes]) -> bytes:
        statement = found[0]
        start = ALTER_ROLE.match(statement)
        if start is None:
            return statement
        name, *_ = tokenize(decode(start[1]))
        if name.value not in unrelated:
            return statement
        if start[2] == b"SET":
            return start[0] + b"WITH /* OMITTED SETTINGS */;"
        return start[0] + PASSWORD.sub(b"/* OMITTED PASSWORD */", statement[start.end() :])

    end = globals_sql.rfind(b";\n") + 1  # Only comments and psql commands follow.
    return STATEMENT.sub(clean, globals_sql[:end]) + globals_sql[end:]


def _decoder(globals_sql: bytes) -> TextDecoder:
    texts = TextDecoder()
    for match in CLIENT_ENCODING.finditer(globals_sql[:HEAD_BYTES].decode("ascii", "replace")):
        texts.set_encoding(match[0])
    return texts


def _split_globals(globals_sql: bytes) -> Iterator[list[Token]]:
    text = _decoder(globals_sql)(globals_sql).replace("\0", "")
    return split_statements(tokenize(OMISSION.sub(r"\1", text)), keep_unterminated=False)


def _read_attributes(role: SavedRole, tokens: list[Token]) -> None:
    for at, token in enumerate(tokens):
        word, following = token.keyword, tokens[at + 1 : at + 3]
        if word in ATTRIBUTES:
            role.attributes.add(word)
        elif word == "OMITTED" and following:
            role.omitted.add(following[0].keyword)
        elif word == "LIMIT":
            limit = (part.value for part in following if part.kind == "number" or part == ("sign", "-"))
            role.clauses[word] = f"CONNECTION LIMIT {''.join(limit)}"
        elif word in ("PASSWORD", "UNTIL") and following and following[0].kind == "text":
            start = "PASSWORD" if word == "PASSWORD" else "VALID UNTIL"
            role.clauses[word] = f"{start} {_quote_literal(following[0].value)}"


def _add_membership(saved: SavedRoles, group: str, member: str, words: list[str]) -> None:
    """Record a GRANT of a role. From PostgreSQL 16 on, the grants of several grantors add up."""
    options = dict(pairwise(words))
    admin, may_set = "ADMIN" in options, options.get("SET") != "FALSE"
    inherit = options["INHERIT"] != "FALSE" if "INHERIT" in options else None
    if earlier := saved.memberships.get((group, member)):
        admin, inherit = admin or earlier.admin, inherit or earlier.inherit
        may_set = may_set or earlier.may_set
    saved.memberships[group, member] = Membership(group, member, admin, inherit, may_set)


def _render_tokens(statement: Iterable[Token]) -> str:
    """Join tokens into SQL, quoting each one again. In an escape string, pg_dumpall doubles backslashes."""
    parts: list[str] = []
    for kind, value in statement:
        if kind == "text" and parts[-1:] == ["E"]:
            parts[-1] = _quote_literal(value.replace("\\\\", "\\"))
        else:
            parts.append({"name": quote_identifier, "text": _quote_literal}.get(kind, str)(value))
    return " ".join(parts)


def _quote_literal(text: str) -> str:
    """Quote a string so that its meaning does not depend on standard_conforming_strings."""
    doubled = text.replace("'", "''").replace("\\", "\\\\")
    return f"E'{doubled}'" if "\\" in text else f"'{doubled}'"
