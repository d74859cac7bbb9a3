"""Who may do what in a database, whether that was read from its catalogs or from a dump."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from jobs.pgtools.database_settings import PUBLIC, DatabaseSettings

# The privileges that an application needs. "TABLE" includes views, as it does in GRANT.
PRIVILEGES = {
    "DATABASE": ("CONNECT",),
    "SCHEMA": ("USAGE", "CREATE"),
    "TABLE": ("SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE"),
    "SEQUENCE": ("USAGE", "SELECT", "UPDATE"),
}
PREDEFINED_PRIVILEGES = {
    "pg_read_all_data": {"SCHEMA": ["USAGE"], "TABLE": ["SELECT"], "SEQUENCE": ["SELECT"]},
    "pg_write_all_data": {
        "SCHEMA": ["USAGE"],
        "TABLE": ["INSERT", "UPDATE", "DELETE"],
        "SEQUENCE": ["UPDATE"],
    },
}
DATABASE_OWNER = "pg_database_owner"
# An imaginary group of the logins that have BYPASSRLS. No real role's name contains a null character.
BYPASS = "\0bypass"


class Name(NamedTuple):
    """The name of a relation, of a schema if `relation` is "", or of the database if both are."""

    schema: str = ""
    relation: str = ""


class Right(NamedTuple):
    """A privilege on an object or on one of its columns, or one of the three constants below."""

    name: str
    column: str = ""


OWNERSHIP = Right("ownership")
SOME_ROWS = Right("some rows")  # A policy applies to the role, or it needs none.
ALL_ROWS = Right("all rows")  # Row security does not apply to the role.
DATABASE = Name()


class Rules(NamedTuple):
    """Everything that decides who may use an object. Most objects share theirs with many others.

    `grants` has (role, right) pairs, including the owner's. `policies` has the (name, role) pairs of the
    permissive policies.
    """

    kind: str
    owner: str
    grants: frozenset[tuple[str, Right]]
    row_security: bool = False
    forced: bool = False
    policies: frozenset[tuple[str, str]] = frozenset()


@dataclass(frozen=True)
class Roles:
    """A server's roles. `members` has, for each role and for PUBLIC, the logins that can use its rights."""

    members: Mapping[str, frozenset[str]]
    superusers: frozenset[str]

    @property
    def logins(self) -> frozenset[str]:
        return self.members[PUBLIC]

    def logins_of(self, roles: Iterable[str]) -> set[str]:
        logins: set[str] = set()
        for role in roles:
            logins.update(self.members.get(role, ()))
        return logins


@dataclass
class DatabaseAccess:
    """The rules of a database's objects. `columns` has those of each table in a live database."""

    objects: dict[Name, Rules] = field(default_factory=dict)
    columns: dict[Name, list[str]] = field(default_factory=dict)

    @property
    def owner(self) -> str:
        if DATABASE not in self.objects:
            return DATABASE_OWNER
        return self.objects[DATABASE].owner

    @property
    def tables(self) -> set[Name]:
        return {name for name, rules in self.objects.items() if rules.kind == "TABLE"}

    def add_database(self, settings: DatabaseSettings) -> None:
        """Add the rules of the database itself, and put its owner in the place of pg_database_owner."""
        connecting = {(role, Right(name)) for role, name in settings.grants if name == "CONNECT"}
        self.objects[DATABASE] = Rules("DATABASE", settings.owner, frozenset(connecting))
        owner = {DATABASE_OWNER: {settings.owner}}
        renamed = {rules: rename_roles(rules, owner, owner) for rules in set(self.objects.values())}
        self.objects = {name: renamed[rules] for name, rules in self.objects.items()}


def rename_roles(rules: Rules, grantees: Mapping[str, set[str]], owners: Mapping[str, set[str]]) -> Rules:
    """Return the rules with other roles in the place of some. An owner needs exactly one replacement."""
    grants: set[tuple[str, Right]] = set()
    for role, right in rules.grants:
        grants.update((other, right) for other in grantees.get(role, [role]))
    policies: set[tuple[str, str]] = set()
    for policy, role in rules.policies:
        policies.update((policy, other) for other in grantees.get(role, [role]))
    candidates = owners.get(rules.owner, {rules.owner})
    owner = min(candidates) if len(candidates) == 1 else DATABASE_OWNER  # which then has no members
    return rules._replace(owner=owner, grants=frozenset(grants), policies=frozenset(policies))


def roles_by_right(rules: Rules) -> dict[Right, set[str]]:
    """Return the roles to which an object's rules give each right, without their members."""
    roles: dict[Right, set[str]] = defaultdict(set)
    for role, right in rules.grants:
        roles[right].add(role)
    for role, by_kind in PREDEFINED_PRIVILEGES.items():
        for privilege in by_kind.get(rules.kind, ()):
            roles[Right(privilege)].add(role)
    if rules.kind in ("TABLE", "SEQUENCE"):
        roles[OWNERSHIP].add(rules.owner)
    if rules.kind == "TABLE":
        roles[ALL_ROWS] = _exempt_from_policies(rules)
        roles[SOME_ROWS] = roles[ALL_ROWS] | {role for _, role in rules.policies}
    return dict(roles)


def _exempt_from_policies(rules: Rules) -> set[str]:
    if not rules.row_security:
        return {PUBLIC}
    if rules.forced:
        return {BYPASS}
    return {BYPASS, rules.owner}
