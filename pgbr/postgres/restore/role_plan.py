"""Decide which of a source's roles and memberships a target server lacks, and which pgbr may add."""

from __future__ import annotations

from collections.abc import Iterator, Set
from dataclasses import dataclass, field, replace

from pgbr.postgres.introspect.server_roles import TargetRoles
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.newer_versions import is_unsupported_setting
from pgbr.postgres.restore.saved_roles import (
    PRIVILEGED_ATTRIBUTES,
    Membership,
    RoleGraph,
    SavedRole,
    SavedRoles,
)
from pgbr.util.text import quote_identifier

# Each of these gives access to the server's operating system account, and so amounts to a superuser.
SERVER_ACCESS_ROLES = frozenset(
    {"pg_read_server_files", "pg_write_server_files", "pg_execute_server_program"}
)
MEMBERSHIP_OPTIONS_SINCE = 16


@dataclass
class RolePlan:
    """The difference between the source's roles that matter to a database and those of the target.

    - `roles`, `memberships`: what a restore can add. The roles have only the attributes that it may give.
    - `required`: the names of those roles without which the restore fails.
    - `self_grants`: the new roles that the connected role joins, so that it can assign objects to them.
    - `blocked`: the missing memberships that the connected role may not grant. It joins no existing role.
    - `forbidden`: statements that pgbr never runs, because they can lead to a superuser's rights.
    - `refused`: statements that the connected role may not run.
    - `unsupported`: memberships that this server cannot have as they were.
    - `left_alone`: the missing memberships between existing roles that give rights in the database. They may
      have been revoked on purpose.
    - `unset`: (role, setting) for the settings that existing logins have only in the source.
    - `other_bypass`: the existing logins that have BYPASSRLS on only one of the two servers.
    - `passwordless`: the logins whose passwords were not saved, unless the target is known to have them.
    - `doubtful_settings`: (role, setting) for the settings that the connected role probably may not apply.
    """

    roles: list[SavedRole] = field(default_factory=list)
    memberships: list[Membership] = field(default_factory=list)
    required: set[str] = field(default_factory=set)
    self_grants: list[str] = field(default_factory=list)
    blocked: list[Membership] = field(default_factory=list)
    forbidden: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    unsupported: list[Membership] = field(default_factory=list)
    left_alone: list[Membership] = field(default_factory=list)
    unset: list[tuple[str, str]] = field(default_factory=list)
    other_bypass: list[str] = field(default_factory=list)
    passwordless: list[str] = field(default_factory=list)
    doubtful_settings: list[tuple[str, str]] = field(default_factory=list)

    @property
    def names(self) -> set[str]:
        return {role.name for role in self.roles}

    @property
    def has_differences(self) -> bool:
        return any(
            [self.roles, self.memberships, self.blocked, self.left_alone, self.unset, self.other_bypass]
        )


def plan_roles(
    saved: SavedRoles, named: Set[str], required: Set[str], facts: TargetFacts, target: TargetRoles
) -> RolePlan:
    """Compare the target with the roles `named`, their members, and the groups of all these.

    Other members of those groups have no rights in the database, and are left out. A role that is a superuser
    on the target needs no groups.
    """
    superusers = target.superusers
    with_rights = saved.with_members(named)
    relevant = saved.with_groups(with_rights, superusers)
    plan = RolePlan()
    grantable = _grantable_attributes(facts, target)
    for name in sorted((relevant & saved.roles.keys()) - superusers - {facts.user}):
        _plan_role(plan, saved.roles[name], grantable, facts, target)
    for name in sorted((with_rights & saved.roles.keys() & facts.roles) - superusers):
        role = saved.roles[name]
        plan.unset += _unset_settings(role, facts, target)
        differences = {*role.attributes} ^ {*target.attributes.get(name, ())}
        if role.is_login and "BYPASSRLS" in differences and name != facts.user:
            plan.other_bypass.append(name)
    created = plan.names
    plan.required = created & required
    if not facts.superuser:
        plan.self_grants = sorted(created & named)
    unknown = (relevant & saved.roles.keys()) - target.with_password - superusers - {facts.user}
    if saved.has_passwords:
        unknown = {name for name in unknown if "PASSWORD" in saved.roles[name].omitted}
    plan.passwordless = sorted(name for name in unknown if saved.roles[name].is_login)
    # Memberships in these roles are never added, so no other role comes to have their rights.
    dangerous = RoleGraph(target.memberships).reachable(superusers | SERVER_ACCESS_ROLES)
    members = relevant & (created | facts.roles) - superusers
    for pair, one in sorted(saved.memberships.items()):
        if one.member == facts.user and one.group in created and facts.major >= MEMBERSHIP_OPTIONS_SINCE:
            one = replace(one, admin=False)  # A role's creator has it, and cannot grant it to itself.
        exists = pair in (target.usable if one.gives_rights else target.memberships)
        if exists or not (one.gives_rights or one.admin):
            continue
        if one.member not in members or one.group not in relevant:
            continue
        if one.member in facts.roles and one.group in facts.roles:
            if one.gives_rights and one.group in with_rights and one.member != facts.user:
                plan.left_alone.append(one)
            continue
        statement = one.statement(with_options=facts.major >= MEMBERSHIP_OPTIONS_SINCE)
        if one.group in dangerous:
            plan.forbidden.append(statement)
        elif not _is_supported(one, saved, created, facts, target):
            plan.unsupported += [one] if one.gives_rights else []
        elif one.group in created or (one.member != facts.user and _may_grant(one.group, facts, target)):
            plan.memberships.append(one)
        else:
            plan.blocked.append(one)
            plan.refused.append(statement)
    return plan


def _plan_role(
    plan: RolePlan, role: SavedRole, grantable: Set[str], facts: TargetFacts, target: TargetRoles
) -> None:
    """Add a missing role to the plan, and report the rights that pgbr withholds.

    They are reported for an existing role too, because an earlier attempt may have created it.
    """
    withheld = (role.attributes & PRIVILEGED_ATTRIBUTES) - grantable
    lacking = withheld - target.attributes.get(role.name, frozenset())
    alter = f"ALTER ROLE {quote_identifier(role.name)}"
    plan.forbidden += [f"{alter} SUPERUSER"] if "SUPERUSER" in lacking else []
    plan.forbidden += role.parameter_grants
    if others := sorted(lacking - {"SUPERUSER"}):
        plan.refused.append(f"{alter} {' '.join(others)}")
    if role.name not in facts.roles:
        plan.roles.append(replace(role, attributes=role.attributes - withheld))
        if not facts.superuser:
            doubtful = (name for name in role.settings if name.lower() not in target.user_settings)
            plan.doubtful_settings += [(role.name, name) for name in doubtful]


def _unset_settings(role: SavedRole, facts: TargetFacts, target: TargetRoles) -> Iterator[tuple[str, str]]:
    """Yield the settings of a login that its namesake on the target lacks. Another value is deliberate."""
    for name in role.settings if role.is_login else ():
        is_set = (role.name, name.lower()) in target.role_settings
        if not is_set and not is_unsupported_setting(name, "off", facts.major):
            yield role.name, name


def _grantable_attributes(facts: TargetFacts, target: TargetRoles) -> frozenset[str]:
    """Return the privileged attributes that new roles may get: never more than the connected role has."""
    if facts.superuser:
        return PRIVILEGED_ATTRIBUTES - {"SUPERUSER"}
    own = target.attributes.get(facts.user, frozenset())
    return own if facts.major >= MEMBERSHIP_OPTIONS_SINCE else own - {"REPLICATION", "BYPASSRLS"}


def _is_supported(
    one: Membership, saved: SavedRoles, created: Set[str], facts: TargetFacts, target: TargetRoles
) -> bool:
    """Return whether the target can have the membership with the same effect.

    It may lack a predefined group. Before PostgreSQL 16, a member can always use SET ROLE, and inherits from
    all of its groups or from none.
    """
    if one.group not in created and one.group not in facts.roles:
        return False
    is_new = one.member in created
    attributes = saved.roles[one.member].attributes if is_new else target.attributes.get(one.member, ())
    inherits = "NOINHERIT" not in attributes
    return facts.major >= MEMBERSHIP_OPTIONS_SINCE or (one.may_set and one.inherit in (None, inherits))


def _may_grant(group: str, facts: TargetFacts, target: TargetRoles) -> bool:
    """Return whether the connected role may grant an existing role. Before 16, CREATEROLE is enough."""
    by_attribute = facts.may_create_roles and facts.major < MEMBERSHIP_OPTIONS_SINCE
    return facts.superuser or by_attribute or group in target.administered
