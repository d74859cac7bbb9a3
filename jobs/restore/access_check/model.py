"""Who may do what in a database, whether that was read from its catalogs or from a dump."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from jobs.restore.access_check.conditions import is_same_condition
from pgbr.postgres.database_settings import PUBLIC, DatabaseSettings
from pgbr.postgres.dumpfiles.script.default_privileges import DefaultPrivilege
from pgbr.util.text import quote_identifier

# The privileges that an application needs. "TABLE" includes views, as it does in GRANT.
PRIVILEGES = {
    "DATABASE": ("CONNECT", "CREATE", "TEMPORARY"),
    "SCHEMA": ("USAGE", "CREATE"),
    "TABLE": ("SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE"),
    "SEQUENCE": ("USAGE", "SELECT", "UPDATE"),
    "TYPE": (),
    "ROUTINE": ("EXECUTE",),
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
    """The name of an object in a schema, of the schema if `item` is "", or of the database if both are."""

    schema: str = ""
    item: str = ""
    arguments: str = ""  # of a routine, as SQL in parentheses

    def __str__(self) -> str:
        return f"{self.schema}.{self.item}{self.arguments}" if self.item else self.schema

    @property
    def quoted(self) -> str:
        schema = quote_identifier(self.schema)
        return f"{schema}.{quote_identifier(self.item)}{self.arguments}" if self.item else schema


class Policy(NamedTuple):
    """A row security policy. `conditions` is the SQL after its roles, and may be empty."""

    table: Name
    name: str
    is_permissive: bool
    command: str
    roles: frozenset[str]
    conditions: str

    def __str__(self) -> str:
        return f"{self.name} ON {self.table}"

    @property
    def quoted(self) -> str:
        return f"{quote_identifier(self.name)} ON {self.table.quoted}"

    @property
    def statement(self) -> str:
        kind = "PERMISSIVE" if self.is_permissive else "RESTRICTIVE"
        roles = quote_roles(self.roles)
        return f"CREATE POLICY {self.quoted} AS {kind} FOR {self.command} TO {roles}{self.conditions};"


class Right(NamedTuple):
    """A privilege on an object or on one of its columns, or one of the three constants below."""

    name: str
    column: str = ""


OWNERSHIP = Right("ownership")
SOME_ROWS = Right("some rows")  # A policy applies to the role, or it needs none.
ALL_ROWS = Right("all rows")  # Row security does not apply to the role.
DATABASE = Name()
PUBLIC_SCHEMA = Name("public")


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
    """The rules of a database's objects, and its tables' policies by name.

    Only a live database has its tables' `columns`, its SECURITY DEFINER routines in `definers`, its
    default privileges in `defaults`, its views' security options, and its partitions' `parents`.
    """

    objects: dict[Name, Rules] = field(default_factory=dict)
    policies: dict[Name, dict[str, Policy]] = field(default_factory=dict)
    columns: dict[Name, list[str]] = field(default_factory=dict)
    definers: set[Name] = field(default_factory=set)
    defaults: list[DefaultPrivilege] = field(default_factory=list)
    view_options: set[tuple[Name, str]] = field(default_factory=set)
    parents: dict[Name, Name] = field(default_factory=dict)

    @property
    def owner(self) -> str:
        if DATABASE not in self.objects:
            return DATABASE_OWNER
        return self.objects[DATABASE].owner

    @property
    def tables(self) -> set[Name]:
        return {name for name, rules in self.objects.items() if rules.kind == "TABLE"}

    def add_policy(self, policy: Policy) -> None:
        if policy.table not in self.objects:
            return
        self.policies.setdefault(policy.table, {})[policy.name] = policy
        if policy.is_permissive:
            rules = self.objects[policy.table]
            admitted = {(policy.name, role) for role in policy.roles}
            self.objects[policy.table] = rules._replace(policies=rules.policies | admitted)

    def adopt_spelling(self, other: DatabaseAccess) -> None:
        """Give each policy the conditions of its namesake in `other`, if only their spelling differs."""
        for table, policies in self.policies.items():
            for name, policy in policies.items():
                namesake = other.policies.get(table, {}).get(name)
                if namesake and is_same_condition(namesake.conditions, policy.conditions):
                    policies[name] = policy._replace(conditions=namesake.conditions)

    def add_database(self, settings: DatabaseSettings) -> None:
        """Add the rules of the database itself, and put its owner in the place of pg_database_owner."""
        grants = frozenset((role, Right(name)) for role, name in settings.grants)
        self.objects[DATABASE] = Rules("DATABASE", settings.owner, grants)
        owner = {DATABASE_OWNER: {settings.owner}}
        renamed = {rules: rename_roles(rules, owner, owner) for rules in set(self.objects.values())}
        self.objects = {name: renamed[rules] for name, rules in self.objects.items()}


def quote_role(name: str) -> str:
    return "PUBLIC" if name == PUBLIC else quote_identifier(name)


def quote_roles(names: Iterable[str]) -> str:
    return ", ".join(map(quote_role, sorted(names)))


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
