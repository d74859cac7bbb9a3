"""Read the source's owners, privileges and policies from pg_dump's statements, without running them."""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cache

from jobs.restore.access_check.model import (
    DATABASE_OWNER,
    PRIVILEGES,
    PUBLIC_SCHEMA,
    DatabaseAccess,
    Name,
    Policy,
    Right,
    Rules,
)
from pgbr.postgres.client.server_errors import ErrorFacts, quoted_names
from pgbr.postgres.database_settings import PUBLIC
from pgbr.postgres.dumpfiles.archive.entry import TextDecoder
from pgbr.postgres.dumpfiles.archive.toc import RELATIONS, Toc
from pgbr.util.text import quote_identifier, unquote_identifier

WORD = r'(?:(?:"[^"]*+")++|[\w$]++)'
OBJECT = rf'({WORD}(?:\.{WORD})?(?:\((?:"[^"]*+"|[^()"]++)*+\))?)'
NAME_PARTS = re.compile(rf"({WORD})(?:\.({WORD}))?(.*)", re.DOTALL)
# How a routine's arguments are spelled depends on the version and on --quote-all-identifiers.
OPTIONAL_SPELLING = re.compile(r'"|\bIN ')
ROUTINES_AND_TYPES = ("FUNCTION", "PROCEDURE", "TYPE", "DOMAIN")
KIND = f"(?:{'|'.join(['SCHEMA', *sorted(RELATIONS), *ROUTINES_AND_TYPES])})"
PRIVILEGE = re.compile(rf"([A-Z]++)(?:\(({WORD})\))?")
GRANT = re.compile(
    rf"^(GRANT|REVOKE) ((?:[A-Z,]++|\({WORD}\))++) ON {KIND} {OBJECT} (?:TO|FROM) ({WORD})", re.MULTILINE
)
OWNER = re.compile(rf"ALTER {KIND} {OBJECT} OWNER TO ({WORD})")
DROP = re.compile(rf"DROP {KIND} {OBJECT}")
ROW_SECURITY = re.compile(rf"^ALTER TABLE (?:ONLY )?{OBJECT} (ENABLE|FORCE) ROW LEVEL SECURITY", re.MULTILINE)
POLICY = re.compile(
    rf"CREATE POLICY\s++({WORD})\s++ON\s++{OBJECT}(?:\s++AS\s++(\w++))?(?:\s++FOR\s++(\w++))?"
    rf"(?:\s++TO\s++({WORD}(?:\s*+,\s*+{WORD})*+))?(.*)",
    re.DOTALL | re.IGNORECASE,
)
REFRESH = re.compile(rf"REFRESH MATERIALIZED VIEW {OBJECT}")
DENIED_RELATION = re.compile(r"^permission denied for (?:(?:foreign )?table|(?:materialized )?view) ")
RELEVANT_STARTS = (b"ALTER ", b"GRANT ", b"REVOKE ", b"CREATE POLICY ")
# From this version on, pg_dump assumes that only the database's owner may create objects in that schema.
CLOSED_PUBLIC_SCHEMA_SINCE = 15

Step = tuple[str, str, str]  # GRANT or REVOKE, the privileges and the role, as the dump spells them


@dataclass
class _Object:
    owner: str = ""
    steps: list[Step] = field(default_factory=list)
    row_security: set[str] = field(default_factory=set)


class RecordedAccess:
    """A collector of what an archive or a script says about access to its objects."""

    def __init__(self) -> None:
        self._objects: dict[Name, _Object] = defaultdict(_Object)
        self._policies: list[Policy] = []
        self._decode = TextDecoder()
        self._parse_name = cache(_parse_name)

    def read_archive(self, toc: Toc) -> None:
        for entry in toc.entries:
            if entry.kind == "SCHEMA":
                self._objects[Name(entry.name)].owner = entry.owner
            elif entry.kind in RELATIONS:
                self._objects[Name(entry.schema, entry.name)].owner = entry.owner
            elif entry.kind in ROUTINES_AND_TYPES and (dropped := DROP.match(entry.drop)):
                self._find(dropped[1]).owner = entry.owner
            if entry.kind in ("ACL", "POLICY", "ROW SECURITY", "TABLE"):
                self._read(entry.definition)

    def read_statement(self, statement: bytes) -> bytes:
        """Record one statement of a script as it is loaded, and return it unchanged."""
        if statement.startswith(RELEVANT_STARTS):
            self._read(self._decode(statement))
        elif statement.startswith(b"SET client_encoding"):
            self._decode.set_encoding(f"{self._decode(statement)};")
        return statement

    def assume_public_schema(self, dump_major: int) -> None:
        """Add the state of the schema public that pg_dump takes for granted. Call this after reading."""
        if not any(name.schema == "public" and one.owner for name, one in self._objects.items()):
            return  # The dump may have left the schema out.
        public = self._objects[PUBLIC_SCHEMA]
        public.owner = public.owner or DATABASE_OWNER
        privileges = "USAGE" if dump_major >= CLOSED_PUBLIC_SCHEMA_SINCE else "ALL"
        public.steps.insert(0, ("GRANT", privileges, "PUBLIC"))

    def of_objects_in(self, restored: DatabaseAccess) -> DatabaseAccess:
        """Return the source's rules for the restored objects whose owner the dump records."""
        access, replay = DatabaseAccess(), cache(_replay)
        for name, actual in restored.objects.items():
            one = self._objects.get(_comparable(name))
            if one is None or not one.owner:
                continue
            access.objects[name] = Rules(
                actual.kind,
                one.owner,
                replay(actual.kind, one.owner, tuple(one.steps)),
                row_security="ENABLE" in one.row_security,
                forced="FORCE" in one.row_security,
            )
        for policy in self._policies:
            access.add_policy(policy)
        return access

    def grant_for_view(self, refresh: ErrorFacts) -> str:
        """Return the GRANT that a denied REFRESH needs, or "" unless the dump shows the owner and table."""
        view = REFRESH.match(refresh.statement)
        owner = self._find(view[1]).owner if view else ""
        denied = {*quoted_names(refresh.message), DENIED_RELATION.sub("", refresh.message)}
        tables = [name for name in self._objects if name.item in denied and not name.arguments]
        if not owner or len(tables) != 1:
            return ""
        return f"GRANT SELECT ON {tables[0].quoted} TO {quote_identifier(owner)};"

    def _read(self, text: str) -> None:
        if owner := OWNER.match(text):
            self._find(owner[1]).owner = unquote_identifier(owner[2])
        elif policy := parse_policy(text):
            self._policies.append(policy)
        elif "ROW LEVEL SECURITY" in text:
            for table, action in ROW_SECURITY.findall(text):
                self._find(table).row_security.add(action)
        else:
            for verb, privileges, name, role in GRANT.findall(text):
                self._find(name).steps.append((verb, privileges, role))

    def _find(self, qualified_name: str) -> _Object:
        return self._objects[self._parse_name(qualified_name)]


def narrow_public_schema(source: DatabaseAccess, restored: DatabaseAccess) -> None:
    """Expect CREATE on the schema public only for the owners of its objects, if PUBLIC has lost it.

    Before version 15, PUBLIC had it by default, which does not show that any other role needs it.
    """
    create = Right("CREATE")
    rules = source.objects.get(PUBLIC_SCHEMA)
    if rules is None or (PUBLIC, create) not in rules.grants - restored.objects[PUBLIC_SCHEMA].grants:
        return
    needed = {(one.owner, create) for name, one in source.objects.items() if name.schema == "public"}
    source.objects[PUBLIC_SCHEMA] = rules._replace(grants=(rules.grants - {(PUBLIC, create)}) | needed)


def parse_policy(statement: str) -> Policy | None:
    """Return the policy that a statement creates, or None for any other statement."""
    found = POLICY.match(statement)
    if found is None:
        return None
    name, table, kind, command, role_list, conditions = found.groups()
    return Policy(
        _parse_name(table),
        unquote_identifier(name),
        is_permissive=(kind or "").upper() != "RESTRICTIVE",
        command=command or "ALL",
        roles=frozenset(map(_parse_role, re.findall(WORD, role_list or "PUBLIC"))),
        conditions=conditions.rstrip(";\n"),
    )


def _replay(kind: str, owner: str, steps: tuple[Step, ...]) -> frozenset[tuple[str, Right]]:
    """Return the grants that a new object has after these statements."""
    grants = {(owner, Right(privilege)) for privilege in PRIVILEGES[kind]}
    if kind == "ROUTINE":
        grants.add((PUBLIC, Right("EXECUTE")))
    for verb, privileges, spelled_role in steps:
        role = _parse_role(spelled_role)
        named = {(role, right) for right in _parse_rights(kind, privileges)}
        if verb == "GRANT":
            grants |= named
        else:
            grants -= named
    return frozenset(grants)


def _parse_rights(kind: str, privileges: str) -> list[Right]:
    rights = []
    for privilege, column in PRIVILEGE.findall(privileges):
        possible = ("SELECT", "INSERT", "UPDATE") if column else PRIVILEGES[kind]
        rights += [Right(name, unquote_identifier(column)) for name in possible if privilege in (name, "ALL")]
    return rights


def _parse_name(qualified_name: str) -> Name:
    ((schema, item, arguments),) = NAME_PARTS.findall(qualified_name)
    return _comparable(Name(unquote_identifier(schema), unquote_identifier(item), arguments))


def _comparable(name: Name) -> Name:
    if not name.arguments:
        return name
    return name._replace(arguments=OPTIONAL_SPELLING.sub("", name.arguments))


def _parse_role(word: str) -> str:
    return PUBLIC if word.upper() == "PUBLIC" else unquote_identifier(word)
