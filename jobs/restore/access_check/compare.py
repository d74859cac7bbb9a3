"""Find the rights that logins lose or gain in a restored database."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Set
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from jobs.restore.access_check.counterparts import Counterparts, without_optional_rights
from jobs.restore.access_check.model import (
    ALL_ROWS,
    BYPASS,
    DATABASE,
    OWNERSHIP,
    PREDEFINED_PRIVILEGES,
    PUBLIC_SCHEMA,
    SOME_ROWS,
    DatabaseAccess,
    Name,
    Policy,
    Right,
    Roles,
    Rules,
    roles_by_right,
)
from pgbr.postgres.database_settings import PUBLIC
from pgbr.postgres.dumpfiles.script.default_privileges import DefaultPrivilege
from pgbr.postgres.restore.saved_roles import RoleGraph, SavedRoles


class Change(NamedTuple):
    """A right on the objects `names` that `logins` had, or now have, through `role`."""

    names: list[Name]
    right: Right
    role: str
    logins: Set[str]
    expected: Rules
    actual: Rules


def resolve_roles(saved: SavedRoles) -> Roles:
    """Work out each role's logins. A login that can become a superuser counts as one."""
    superusers = {name for name, role in saved.roles.items() if "SUPERUSER" in role.attributes}
    # pgbr never advises a membership in a superuser, so rights do not pass through one.
    usable = [one for one in saved.memberships.values() if one.gives_rights]
    groups = RoleGraph((one.member, one.group) for one in usable if one.group not in superusers)
    members: dict[str, set[str]] = {name: set() for name in (*saved.roles, PUBLIC, BYPASS)}
    for name, role in saved.roles.items():
        if not role.is_login:
            continue
        for group in groups.reachable([name, PUBLIC]):
            members.setdefault(group, set()).add(name)
        if "BYPASSRLS" in role.attributes:
            members[BYPASS].add(name)
    frozen = {name: frozenset(logins) for name, logins in members.items()}
    return Roles(frozen, frozenset(saved.with_members(superusers)))


class Holders:
    """The logins that hold each right under one object's rules."""

    def __init__(self, rules: Rules, roles: Roles) -> None:
        self.rules, self._roles = rules, roles
        self.roles_by_right = roles_by_right(rules)

    def of(self, right: Right) -> set[str]:
        on_table = self.roles_by_right.get(Right(right.name), set())
        logins = self._roles.logins_of(on_table | self.roles_by_right.get(right, set()))
        if right in (SOME_ROWS, ALL_ROWS):
            return logins & self._with_privileges
        return logins

    def through(self, right: Right, logins: set[str]) -> Iterator[tuple[str, Set[str]]]:
        """Yield each role that gives the right to some of `logins`, with those logins."""
        for role in sorted(self.roles_by_right[right]):
            if members := logins & self._roles.logins_of([role]):
                yield role, members

    @cached_property
    def _with_privileges(self) -> set[str]:
        return self._roles.logins_of([*PREDEFINED_PRIVILEGES, *(role for role, _ in self.rules.grants)])


@dataclass
class Comparison:
    """A comparison of a restored database with the one that it replaces, and with the source.

    `before` has no objects if the database is new. `own_roles` are those that loaded the dump. In a refresh,
    the target has its own roles and policies, and the source's logins are not expected there.
    """

    after: DatabaseAccess
    before: DatabaseAccess
    source: DatabaseAccess
    roles: Roles
    source_roles: Roles
    own_roles: Set[str]
    is_refresh: bool = False
    losses: list[Change] = field(default_factory=list)
    gains: list[Change] = field(default_factory=list)

    def __post_init__(self) -> None:
        """Fill in `losses` and `gains`, evaluating each distinct combination of rules once."""
        groups = defaultdict(list)
        for name, actual in sorted(self.after.objects.items()):
            earlier = self.before.objects.get(name)
            if earlier and earlier.kind != actual.kind:
                earlier = None
            groups[actual, earlier, self.source.objects.get(name)].append(name)
        for (actual, earlier, recorded), names in groups.items():
            if actual != earlier or not self._has_tables:
                self._compare(names, Holders(actual, self.roles), earlier, recorded)
        if self._counterparts:
            self._compare_new_columns(self._counterparts)
        if not self.is_refresh:
            for name in sorted(self.after.parents.keys() - self.before.objects.keys()):
                self._compare_new_partition(name)

    def misowned_definers(self) -> list[Name]:
        """Return the SECURITY DEFINER routines that run as a role which they ran as on neither side."""
        names = []
        for name in sorted(self.after.definers):
            owner, recorded = self.after.objects[name].owner, self.source.objects.get(name)
            if name in self.before.definers and owner == self.before.objects[name].owner:
                continue
            if recorded and not self._stands_for(owner, recorded.owner):
                names.append(name)
        return names

    def reowned_definers(self) -> list[Name]:
        """Return the target's SECURITY DEFINER routines that the job gives another owner."""
        shared = sorted(self.before.definers & self.after.definers)
        return [name for name in shared if self.after.objects[name].owner != self.before.objects[name].owner]

    def lost_view_options(self) -> list[tuple[Name, str]]:
        """Return the security options that the target's views have, and that the job takes from them."""
        lost = self.before.view_options - self.after.view_options
        return sorted((view, option) for view, option in lost if view in self.after.objects)

    def replaced_policies(self) -> list[Policy]:
        """Return the target's policies that the job has dropped, or given other conditions or roles."""
        replaced = []
        for table in sorted(self.before.policies.keys() & self.after.objects.keys()):
            for old in self.before.policies[table].values():
                new = self.after.policies.get(table, {}).get(old.name)
                if new is None or self._has_other_conditions(old, new) or self._has_other_logins(old, new):
                    replaced.append(old)
        return replaced

    def returning_policies(self) -> list[Policy]:
        """Return the policies that the target's tables lack now. A refresh is meant to bring new ones."""
        returning = []
        for table, policies in sorted(self.after.policies.items()):
            if self.keeps_row_security(table) and not self.is_refresh:
                present = self.before.policies.get(table, {})
                returning += [policy for name, policy in policies.items() if name not in present]
        return returning

    def keeps_row_security(self, table: Name) -> bool:
        earlier = self.before.objects.get(table)
        return earlier is not None and earlier.row_security and self.after.objects[table].row_security

    def lost_defaults(self) -> list[DefaultPrivilege]:
        """Return the target's default privileges that are gone, except in schemas that are gone too."""
        return _missing_defaults(self.before, self.after)

    def gained_defaults(self) -> list[DefaultPrivilege]:
        return _missing_defaults(self.after, self.before) if self._has_tables else []

    def _has_other_conditions(self, old: Policy, new: Policy) -> bool:
        if old == new._replace(roles=old.roles):
            return False
        if self.is_refresh:  # A policy without conditions only names the roles for the source's.
            return bool(old.conditions)
        # PostgreSQL prints some conditions differently once they are restored, but the dump has the old text.
        recorded = self.source.policies.get(old.table, {}).get(old.name)
        return recorded is None or old != recorded._replace(roles=old.roles)

    def _has_other_logins(self, old: Policy, new: Policy) -> bool:
        return not self.is_refresh and self.roles.logins_of(old.roles) != self.roles.logins_of(new.roles)

    def _stands_for(self, role: str, source_role: str) -> bool:
        if role == source_role:
            return True
        if not self._counterparts or role in self.own_roles or role in self.roles.superusers:
            return False
        return role in self._counterparts.of(source_role)

    def _compare(
        self, names: list[Name], actual: Holders, earlier: Rules | None, recorded: Rules | None
    ) -> None:
        allowed = []
        if earlier:
            allowed.append(Holders(earlier, self.roles))
            self._find_losses(names, allowed[0], actual, self._earlier_logins)
            if self._has_tables and not self.is_refresh:
                # What the source allowed may have been revoked on purpose since.
                self._find_gains(names, allowed, actual, self._present_logins)
                return
        if recorded is None:
            return
        in_source = Holders(recorded, self.source_roles)
        if earlier is None and self._counterparts:
            translated = self._counterparts.translate(recorded)
            allowed.append(Holders(translated, self.roles))
            needed = Holders(without_optional_rights(translated), self.roles)
            self._find_losses(names, needed, actual, self._earlier_logins)
        elif earlier is None or not self._has_tables:
            self._find_losses(names, in_source, actual, self._source_logins)
        if recorded == actual.rules:  # A group's members on the target's server are that server's concern.
            return
        logins = self._present_logins
        if earlier is None:
            logins = logins - self.roles.logins_of(self._possible_owners(recorded))
        self._find_gains(names, [*allowed, in_source, Holders(recorded, self.roles)], actual, logins)

    def _compare_new_columns(self, counterparts: Counterparts) -> None:
        """Find the source's grants on the new columns of existing tables that their counterparts lack."""
        for name in sorted(self.source.tables & self.before.tables):
            recorded, actual = self.source.objects[name], self.after.objects[name]
            known = {"", *self.before.columns[name]}
            if grants := frozenset(one for one in recorded.grants if one[1].column not in known):
                needed = counterparts.translate(recorded._replace(grants=grants)).grants
                expected = Holders(actual._replace(grants=actual.grants | needed), self.roles)
                self._find_losses([name], expected, Holders(actual, self.roles), self._earlier_logins)

    def _compare_new_partition(self, name: Name) -> None:
        """Find what a partition gives to the logins that have lost access to its parent since the backup."""
        parent = self.after.parents[name]
        while parent not in self.before.objects and parent in self.after.parents:
            parent = self.after.parents[parent]
        if parent not in self.before.objects or not self.source.objects.keys() >= {name, parent}:
            return
        live, recorded = (Holders(side.objects[parent], self.roles) for side in (self.after, self.source))
        deprived = set().union(*(recorded.of(right) - live.of(right) for right in recorded.roles_by_right))
        actual = self.after.objects[name]
        # The advice must not copy the parent's other grants to the partition.
        shared = Holders(live.rules._replace(grants=live.rules.grants & actual.grants), self.roles)
        self._find_gains([name], [shared, live], Holders(actual, self.roles), deprived & self._present_logins)

    def _concerned(self, names: list[Name], right: Right) -> list[Name]:
        """Return the objects among `names` on which a right is compared."""
        if right.column:
            return [name for name in names if right.column in self.after.columns[name]]
        if right != OWNERSHIP:
            return names
        # The schema public follows the database's owner, and a database that existed keeps its own.
        ignored = {PUBLIC_SCHEMA, DATABASE} if DATABASE in self.before.objects else {PUBLIC_SCHEMA}
        return [name for name in names if name not in ignored]

    def _possible_owners(self, recorded: Rules) -> set[str]:
        """Return the roles that may own a new object without that being a gain."""
        owners = {self.before.owner}
        if self._counterparts and not recorded.row_security:  # An owner would escape the policies.
            owners |= self._counterparts.of(recorded.owner)
        return owners

    def _find_losses(self, names: list[Name], expected: Holders, actual: Holders, logins: Set[str]) -> None:
        for right in expected.roles_by_right.keys() - {ALL_ROWS}:
            kept = actual.of(right)
            if right == SOME_ROWS:  # A lost privilege is reported as such.
                if PUBLIC in actual.roles_by_right[right]:
                    continue
                kept = self.roles.logins_of(actual.roles_by_right[right])
            lost = expected.of(right).intersection(logins) - kept
            if lost and (affected := self._concerned(names, right)):
                for role, members in expected.through(right, lost):
                    self.losses.append(Change(affected, right, role, members, expected.rules, actual.rules))

    def _find_gains(
        self, names: list[Name], allowed: list[Holders], actual: Holders, logins: Set[str]
    ) -> None:
        expected = allowed[0].rules
        for right in actual.roles_by_right:
            if right in (SOME_ROWS, ALL_ROWS) and not expected.row_security:
                continue  # A gained privilege is reported as such.
            gained = actual.of(right).intersection(logins)
            for side in allowed:
                gained -= side.of(right)
                if not (right == ALL_ROWS and side.rules.forced):  # Forced row security binds the owner too.
                    gained -= side.of(OWNERSHIP)
            if gained and (affected := self._concerned(names, right)):
                for role, members in actual.through(right, gained):
                    self.gains.append(Change(affected, right, role, members, expected, actual.rules))

    @cached_property
    def _has_tables(self) -> bool:
        return bool(self.before.tables)

    @cached_property
    def _counterparts(self) -> Counterparts | None:
        if self.before.tables.isdisjoint(self.source.tables):
            return None
        return Counterparts(self.source, self.before)

    @cached_property
    def _earlier_logins(self) -> Set[str]:
        return _connecting(self.before, self.roles) - self.roles.superusers

    @cached_property
    def _present_logins(self) -> Set[str]:
        return _connecting(self.after, self.roles) - self.roles.superusers - self.own_roles

    @cached_property
    def _source_logins(self) -> Set[str]:
        """Return the source's logins, without those of other applications that the target's server lacks."""
        logins = _connecting(self.source, self.source_roles) - self.roles.superusers
        if self.is_refresh:
            if self.before.owner not in {self.source.owner, *self.roles.superusers, *self.own_roles}:
                # The target has different roles, so production's logins on this server are not its users.
                logins &= _named_logins(self.before, self.roles)
            return logins & _connecting(self.after, self.roles)
        users = _named_logins(self.source, self.source_roles) - self.source_roles.superusers
        return logins & (users | self.roles.logins)


def _missing_defaults(expected: DatabaseAccess, actual: DatabaseAccess) -> list[DefaultPrivilege]:
    missing = []
    for default in expected.defaults:
        has_schema = not default.schema or Name(default.schema) in actual.objects
        if has_schema and default not in actual.defaults:
            missing.append(default)
    return missing


def _named_logins(access: DatabaseAccess, roles: Roles) -> set[str]:
    """Return the logins that have any privilege other than through PUBLIC or a predefined role."""
    named: set[str] = set()
    for rules in set(access.objects.values()):
        named.update(role for role, _ in rules.grants)
    return roles.logins_of(named - {PUBLIC})


def _connecting(access: DatabaseAccess, roles: Roles) -> Set[str]:
    if DATABASE not in access.objects:
        return roles.logins
    return roles.logins_of(role for role, right in access.objects[DATABASE].grants if right.name == "CONNECT")
