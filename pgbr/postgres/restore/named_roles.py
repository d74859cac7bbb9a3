"""The roles that an archive or an SQL script names. Its statements are only parsed, never executed."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.dumpfiles.archive.grants import NON_ROLE_KEYWORDS, parse_grantees
from pgbr.postgres.dumpfiles.archive.sql_tokens import Token, leading_tokens, split_statements
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.items import Statement
from pgbr.postgres.dumpfiles.script.scanner import Scanner
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import optional_roles, required_roles

# Only a superuser can own objects of these kinds, even if a superuser assigns them.
SUPERUSER_OWNED = ("EVENT TRIGGER", "FOREIGN DATA WRAPPER", "SUBSCRIPTION")
ORDINARY_SUBSCRIPTIONS_SINCE = 16

_RELEVANT = re.compile(rb"ALTER |GRANT |REVOKE |CREATE (?:POLICY|USER MAPPING) |SET SESSION AUTHORIZATION ")


@dataclass
class NamedRoles:
    """The roles that a dump names directly.

    - `required`: the restore fails without them. `owners` are those to which it assigns objects.
    - `optional`: the restore succeeds without them, but omits their ownership, grants or settings.
    - `superuser_owned`: (owner, kind, name) for each object whose kind is in `SUPERUSER_OWNED`.
    - `optional_owners`: the owners that `skip_unavailable_owners` keeps if it can.
    """

    required: set[str] = field(default_factory=set)
    owners: set[str] = field(default_factory=set)
    optional: set[str] = field(default_factory=set)
    superuser_owned: list[tuple[str, str, str]] = field(default_factory=list)
    optional_owners: set[str] = field(default_factory=set)

    def needing_superuser(self, target_major: int) -> list[tuple[str, str, str]]:
        """Return the items of `superuser_owned` to which the rule applies on this version."""
        relaxed = "SUBSCRIPTION" if target_major >= ORDINARY_SUBSCRIPTIONS_SINCE else ""
        return [(owner, kind, name) for owner, kind, name in self.superuser_owned if kind != relaxed]


def archive_roles(scope: Toc, flags: RestoreFlags) -> NamedRoles:
    """Return the roles that the entries in a restore's scope name."""
    owners, grantees = required_roles(scope, flags)
    named = NamedRoles(owners | grantees, owners)
    if flags.missing_roles == "create":
        named.optional = optional_roles(scope, flags)
    if flags.skip_unavailable_owners:
        named.optional |= scope.owners()
        created = (entry for entry in scope.entries if (entry.kind, entry.name) != ("SCHEMA", "public"))
        named.optional_owners = {entry.owner for entry in created if entry.owned}
    if flags.restores_owners:
        owned = (entry for entry in scope.entries if entry.kind in SUPERUSER_OWNED and entry.owned)
        named.superuser_owned = [(entry.owner, entry.kind, entry.name) for entry in owned]
    return named


def roles_with_settings(toc: Toc) -> set[str]:
    """Return the roles that an archive configures with ALTER ROLE ... IN DATABASE."""
    return {
        role
        for entry in toc.entries
        if entry.kind == "DATABASE PROPERTIES"
        for statement in split_statements(leading_tokens(entry.definition), keep_unterminated=False)
        if (role := _configured_role(statement))
    }


def script_roles(
    chunks: Iterable[bytes], flags: RestoreFlags | None = None, named: NamedRoles | None = None
) -> NamedRoles:
    """Return the roles in the statements of a pg_dump script that a restore with `flags` runs.

    They are added to `named` if it is given, which keeps what was found if reading fails.
    """
    flags, named = flags or RestoreFlags(), named or NamedRoles()
    scanner = Scanner(chunks, on_stray=lambda _line, _name: None)
    for item in scanner:
        cancellation.check_cancelled()
        if not isinstance(item, Statement):
            continue
        if _RELEVANT.match(item.text):
            codec = PYTHON_CODECS.get(scanner.encoding, "utf-8")
            _read_statement(item.text.decode(codec, "backslashreplace").replace("\0", ""), flags, named)
        else:
            scanner.follow_setting(item)
    return named


def _read_statement(text: str, flags: RestoreFlags, named: NamedRoles) -> None:
    with_privileges = named.required if flags.requires_grantees else named.optional
    if text.startswith(("GRANT", "REVOKE", "ALTER DEFAULT PRIVILEGES")):
        if flags.restores_privileges:
            with_privileges |= parse_grantees("ACL", text)
    elif text.startswith("SET"):
        if flags.restores_owners:
            named.required |= parse_grantees("ACL", text)
    elif text.startswith("CREATE POLICY"):
        if not flags.no_policies:
            named.required |= parse_grantees("POLICY", text)
    elif text.startswith("CREATE"):
        named.required |= parse_grantees("USER MAPPING", text)
    else:
        tokens = list(leading_tokens(text))
        role = _configured_role(tokens)
        if role:
            with_privileges.add(role)
        elif flags.wants_owners:
            _read_owner(text, tokens, flags, named)


def _read_owner(text: str, tokens: list[Token], flags: RestoreFlags, named: NamedRoles) -> None:
    """Record the new owner if the statement is an ALTER ... OWNER TO."""
    if [token.keyword for token in tokens[-3:-1]] != ["OWNER", "TO"]:
        return
    owner = tokens[-1]
    kind = next((kind for kind in SUPERUSER_OWNED if text.startswith(f"ALTER {kind} ")), "")
    if owner.keyword in NON_ROLE_KEYWORDS or (kind == "SUBSCRIPTION" and flags.no_subscriptions):
        return
    if flags.skip_unavailable_owners:
        named.optional_owners.add(owner.value)
        return
    named.required.add(owner.value)
    if kind:
        object_name = tokens[-4].value
        named.superuser_owned.append((owner.value, kind, object_name))


def _configured_role(statement: list[Token]) -> str:
    words = [token.keyword for token in statement[:5]]
    return statement[2].value if words[:2] + words[3:] == ["ALTER", "ROLE", "IN", "DATABASE"] else ""
