"""Pre-flight checks of roles. They produce the plan that the job carries out to create the missing ones."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from jobs.restore.preflight.compatibility import failure_level
from jobs.restore.role_sources import SourceRoles
from jobs.risks.found import FoundRisk
from jobs.runtime.finding import Finding, Forecast, Shortfall, Unchecked
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.introspect.server_roles import TargetRoles
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.hints import Attempt
from pgbr.postgres.restore.named_roles import NamedRoles, archive_roles, roles_with_settings
from pgbr.postgres.restore.role_plan import MEMBERSHIP_OPTIONS_SINCE, RolePlan, plan_roles
from pgbr.postgres.restore.saved_roles import ALL_DATA_ROLES, PRIVILEGED_ATTRIBUTES, Membership, SavedRoles
from pgbr.postgres.restore.scope import restore_scope, unassignable_public_schema
from pgbr.util.text import format_names, pluralize, quote_identifier

NOT_SAVED = "This dump has no saved role definitions."


@dataclass(frozen=True)
class RoleReview:
    """The result of the checks. `plan` is None unless the restore has roles or memberships to add.

    `facts` describes the target as it will be afterwards.
    """

    facts: TargetFacts
    findings: list[Finding] = field(default_factory=list)
    plan: RolePlan | None = None


@dataclass
class RoleCheck:
    """The inputs of the checks.

    - `toc` is None for a script. For an in-place table restore, it holds only the objects to be created.
    - `database` is the "database" section of the source's manifest.
    - `inspect` reads the target's roles. It is called only if they are needed.
    - `outline` means that `toc` is a schema-only dump of a whole database, which lacks its large objects.
    """

    toc: Toc | None
    in_place: bool
    flags: RestoreFlags
    mode: str
    database: Mapping[str, Any]
    source: SourceRoles
    facts: TargetFacts
    inspect: Callable[[], TargetRoles]
    outline: bool = False
    is_source_server: bool = False

    def run(self) -> RoleReview:
        if not self.mode:
            return RoleReview(self.facts)
        try:
            named = self._named_roles()
        except InvalidFlags:  # The other checks report an unusable pattern.
            return RoleReview(self.facts)
        plan = self._plan(named)
        found = [*self._check_missing(named, plan), *self._check_unread_script(plan)]
        facts = self.facts
        if not self.is_source_server and (self._creates or self._makes_copy):
            found += _check_existing_roles(plan, self.toc)
        if self._creates:
            found += _describe_plan(plan, facts, is_source=self.is_source_server)
            assumable = plan.names if facts.superuser else set(plan.self_grants)
            facts = replace(facts, roles=facts.roles | plan.names, assumable=facts.assumable | assumable)
        found += [*self._check_owners(named, facts), *self._check_superuser_owners(named)]
        found += self._check_optional_owners(named, facts)
        return RoleReview(facts, found, plan if self._creates and (plan.roles or plan.memberships) else None)

    @cached_property
    def _target(self) -> TargetRoles:
        return self.inspect()

    @property
    def _asked(self) -> bool:
        return self.flags.missing_roles == "create"

    @property
    def _creates(self) -> bool:
        return self._asked and self.source.saved is not None and self.facts.may_create_roles

    @property
    def _restores_database(self) -> bool:
        """Whether the result is a whole database, as opposed to some objects or rows in an existing one."""
        rows_only = not self.flags.restores_definitions or (self.toc is not None and self.toc.data_only)
        return self.mode != "existing" or not (self.in_place or self.flags.selects or rows_only)

    @property
    def _makes_copy(self) -> bool:
        """Whether the source's roles are all that the result can be judged by. A refresh has its own."""
        return self._restores_database and not (self.facts.tables or self.flags.may_enter_scrubbed_target)

    def _named_roles(self) -> NamedRoles:
        if self.toc is not None:
            scope = restore_scope(self.toc, self.flags, self.mode, self.facts.assumable).toc
            named = archive_roles(scope, self.flags)
        else:
            named = self._script_roles()
        if self.flags.skip_unavailable_owners and self.mode == "new":
            named.optional_owners |= _names([self.database.get("owner")])
        return replace(named, optional=named.optional | named.optional_owners | self._database_roles())

    def _script_roles(self) -> NamedRoles:
        """Scan the script, unless the target has every role that the script could name."""
        saved = self.source.saved
        if self.flags.skip_unavailable_owners and not (saved and self._asked):
            return NamedRoles(optional_owners=self.source.scan().optional_owners)
        if saved is None:
            return NamedRoles()
        # The recorded roles omit the superuser that initdb creates.
        superusers = {name for name, role in saved.roles.items() if "SUPERUSER" in role.attributes}
        possible = self._plan(NamedRoles(optional=self._possible_roles(saved) | superusers))
        if not (self._asked or possible.has_differences) and superusers <= self._target.superusers:
            return NamedRoles()
        named = self.source.scan()
        recorded = set() if self.source.complete else _names(self.database.get("roles"))
        return replace(named, optional=named.optional | recorded)

    def _possible_roles(self, saved: SavedRoles) -> set[str]:
        return _names(self.database.get("roles")) or set(saved.roles)

    def _database_roles(self) -> set[str]:
        """Return the roles that have rights or settings in the database, but not through its objects."""
        flags, toc, database = self.flags, self.toc, self.database
        if not self._restores_database or not (flags.wants_owners or flags.restores_privileges):
            return set()
        found = _names(database.get("role_settings")) | (roles_with_settings(toc) if toc else set())
        if flags.wants_owners:
            found |= _names([database.get("owner")])
            found |= _names(database.get("roles")) if self.outline and flags.restores_everything else set()
        if flags.wants_owners and toc is not None:
            found |= {entry.owner for entry in toc.entries if entry.kind == "DATABASE"}
            found |= set(unassignable_public_schema(toc, flags, self.facts.assumable).values())
        if flags.restores_privileges:
            grants = database.get("privileges")
            grants = grants if isinstance(grants, list) else []
            found |= ALL_DATA_ROLES | _names([one[0] for one in grants if isinstance(one, list) and one])
        return found

    def _plan(self, named: NamedRoles) -> RolePlan:
        names = named.required | named.optional
        if self.source.saved is None or not names:
            return RolePlan()
        return plan_roles(self.source.saved, names, named.required, self.facts, self._target)

    def _check_missing(self, named: NamedRoles, plan: RolePlan) -> Iterator[Finding]:
        """Report the roles and memberships that are missing and will not be created."""
        missing = named.required - self.facts.roles
        if self._creates:
            if unknown := missing - plan.names:
                detail = "The saved role definitions do not include them."
                yield Finding("stop", _missing_title(unknown), detail, self._manual_advice())
        elif missing and self._asked:
            yield Finding("stop", _missing_title(missing), self._obstacle(), self._manual_advice())
        elif missing:
            yield self._refusal(missing, plan)
        elif lacking := _describe_lacking(plan):
            remedy = self._manual_advice(skip=False) if self._asked else self._create_advice()
            yield Finding(
                "warn",
                "The server lacks roles or memberships that have rights in the source database",
                f"{lacking} An application that relies on them cannot use the restored database.",
                remedy,
            )
        elif self.source.saved is None and (self._asked or self.source.error) and self._restores_database:
            yield Unchecked(
                "warn",
                "The source's logins and memberships could not be compared with the server's",
                self._obstacle(),
                "Create any that the application needs manually.",
            )

    def _refusal(self, missing: set[str], plan: RolePlan) -> Finding:
        unset = Attempt(self.flags).owner_flags
        advice = [self._create_advice()] if self.source.saved else []
        if unset and self.facts.foreign_objects and not self.facts.may_create_roles:
            advice.insert(0, "On a managed service, use `--preset managed`.")
        if unset:
            advice.append("To restore without owners and privileges, use `--missing-roles skip`.")
            if not self.flags.role:
                advice.append(f"To assign all objects to one role, use `{unset}` with `--role NAME`.")
        else:
            advice.append("Create the roles manually with CREATE ROLE.")
        if not self.flags.requires_grantees:
            advice.append("Roles that are named in policies must exist in any case.")
        detail = "These roles own objects in the dump, or are named in its privileges or policies."
        if logins := [role.name for role in plan.roles if role.is_login and role.name not in missing]:
            detail += f" These logins have rights in the database and are missing too: {', '.join(logins)}."
        return Finding(failure_level(self.flags), _missing_title(missing), detail, " ".join(advice))

    def _create_advice(self) -> str:
        advice = "To create them from the source's definitions, use `--missing-roles create`."
        return advice if self.facts.may_create_roles else f"{advice} First {self._createrole_advice()}"

    def _createrole_advice(self) -> str:
        return f"have a PostgreSQL superuser run: ALTER ROLE {quote_identifier(self.facts.user)} CREATEROLE;"

    def _obstacle(self) -> str:
        if self.source.saved is not None:
            return f'The role "{self.facts.user}" cannot create roles.'
        return self.source.error or NOT_SAVED

    def _manual_advice(self, *, skip: bool = True) -> str:
        omit = ", or use `--missing-roles skip`" if skip and Attempt(self.flags).owner_flags else ""
        remedy = f"Create the roles manually{omit}."
        if self.source.saved is not None and not self.facts.may_create_roles:
            remedy += f" Alternatively, {self._createrole_advice()}"
        return remedy

    def _check_unread_script(self, plan: RolePlan) -> Iterator[Finding]:
        """Name the roles that the unread part of a script may need, if the backup did not record them."""
        saved = self.source.saved
        if saved is None or self.source.complete:
            return
        possible = self._plan(NamedRoles(optional=self._possible_roles(saved)))
        if others := sorted(possible.names - plan.names):
            yield (Forecast if self._creates else Unchecked)(
                "warn",
                "Only the start of the script was searched for roles",
                f"The rest may name these roles of the source, which the server lacks: {', '.join(others)}.",
                "The job reads all of it, and creates those that have rights in the database."
                if self._creates
                else self._create_advice(),
            )

    def _check_owners(self, named: NamedRoles, facts: TargetFacts) -> Iterator[Finding]:
        public = unassignable_public_schema(self.toc, self.flags, facts.assumable) if self.toc else {}
        for owner in public.values():
            yield Finding(
                "ok",
                "The schema public keeps its current owner in the target",
                f'Its owner in the source is "{owner}", and the role "{facts.user}" cannot assign objects to '
                "that role.",
            )
        # pg_database_owner stands for the owner of the database, which is the connecting role.
        if others := (named.owners & facts.roles) - facts.assumable - {"pg_database_owner"}:
            yield Finding(
                failure_level(self.flags),
                f'The role "{facts.user}" cannot assign objects to {pluralize(len(others), "role")}: '
                f"{format_names(others)}",
                "These roles own objects in the dump, and only their members can assign objects to them.",
                "Use `--no-owner`, or connect as a superuser or a member of these roles.",
            )

    def _check_optional_owners(self, named: NamedRoles, facts: TargetFacts) -> Iterator[Finding]:
        kept = []
        for owner in sorted(named.optional_owners - {"pg_database_owner"}):
            inherits = owner in self._target.inherited
            if owner not in self.facts.roles:
                inherits = facts.superuser or "NOINHERIT" not in self._target.attributes[facts.user]
            if inherits and owner in facts.assumable:
                kept.append(owner)
            else:
                yield self._lost_owner(owner, facts)
        if kept:
            yield Finding("ok", f"These owners are kept: {format_names(kept)}")

    def _lost_owner(self, owner: str, facts: TargetFacts) -> Finding:
        title = f'The owner "{owner}" is not kept, so "{facts.user}" owns its objects'
        if owner in self._target.superusers:
            return Finding("warn", title, "It is a PostgreSQL superuser, and keeps its access.")
        detail = "That role and its members lose the owner's access."
        saved = self.source.saved or SavedRoles()
        members = saved.with_members([owner]) - {facts.user}
        if logins := [name for name, role in saved.roles.items() if role.is_login and name in members]:
            detail = f"These logins lose the owner's access: {', '.join(sorted(logins))}."
        grant = f"GRANT {quote_identifier(owner)} TO {quote_identifier(facts.user)}"
        if facts.major >= MEMBERSHIP_OPTIONS_SINCE:
            grant += " WITH INHERIT TRUE, SET TRUE"
        first = "have its administrator" if owner in facts.roles else "create the role, and"
        return Finding("warn", title, detail, f"To keep it, before restoring {first} run: {grant};")

    def _check_superuser_owners(self, named: NamedRoles) -> Iterator[Finding]:
        """Check the owners of event triggers and the like. Other roles cannot create these objects at all."""
        if not self.facts.superuser:
            return
        objects = defaultdict(list)
        for owner, kind, name in named.needing_superuser(self.facts.major):
            if owner not in self._target.superusers:
                objects[owner].append(f"{kind.lower()} {name}")
        for owner, labels in objects.items():
            statement = f"ALTER ROLE {quote_identifier(owner)} SUPERUSER;"
            if owner not in self.facts.roles:
                statement = f"CREATE ROLE {quote_identifier(owner)} SUPERUSER;"
                statement += " If it should log in, also give it LOGIN and a password."
            yield Finding(
                failure_level(self.flags),
                f'The role "{owner}" must be a superuser to own {format_names(labels)}',
                "It is not one on this server, and pgbr never grants SUPERUSER.",
                f'Use `--no-owner`, so that "{self.facts.user}" owns all objects. To keep the owners, first '
                f"run: {statement}",
            )


def _describe_plan(plan: RolePlan, facts: TargetFacts, *, is_source: bool) -> Iterator[Finding]:
    """Say what the job will create and grant, and what it will leave to the user.

    `is_source` means that the target is on the source's server, so its missing roles were dropped.
    """
    if plan.roles:
        joins = f' The role "{facts.user}" joins {", ".join(plan.self_grants)}.' if plan.self_grants else ""
        yield Finding(
            "ok",
            f"{_missing_title(plan.names)}. Missing roles will be created from the source's definitions",
            f"{_describe_roles(plan)}{joins} The roles remain if the restore fails or is undone.",
        )
    if plan.memberships:
        title = f"{pluralize(len(plan.memberships), 'membership')} will be granted"
        yield Finding("ok", title, f"{_list_memberships(plan.memberships)}.")
    # A role that already exists may have rights in other databases.
    created = plan.names
    rights = [f"{one.member} joins {one.group}" for one in plan.memberships if one.group not in created]
    rights += [
        f"{role.name} gets {attribute}"
        for role in plan.roles
        for attribute in sorted(role.attributes & PRIVILEGED_ATTRIBUTES)
    ]
    if rights and is_source:
        message = f"Roles that were dropped return with rights on the whole server: {', '.join(rights)}."
        yield Finding.of_risk(FoundRisk("dropped-role", message, sorted(created)))
    elif rights:
        title = "The restore grants rights that apply to the whole server, as in the source"
        yield Finding("warn", title, f"These are: {', '.join(rights)}.")
    yield from _describe_omissions(plan, facts)
    yield from _describe_unsaved(plan, facts)


def _check_existing_roles(plan: RolePlan, toc: Toc | None) -> Iterator[Finding]:
    """Report what the roles on another server lack. pgbr changes no existing role."""
    if plan.left_alone:
        yield Shortfall(
            "warn",
            f"Existing roles lack the source's memberships: {_list_memberships(plan.left_alone)}",
            "Without them, a login can have fewer privileges, or escape a restrictive policy.",
            "Unless you have revoked them on purpose, grant them yourself.",
        )
    if plan.unset:
        yield Shortfall(
            "warn",
            f"Existing roles lack the source's settings: {_list_settings(plan.unset)}",
            remedy="Set those that the application needs with ALTER ROLE ... SET.",
        )
    if plan.other_bypass and (toc is None or any(entry.kind == "ROW SECURITY" for entry in toc.entries)):
        yield Shortfall(
            "warn",
            f"These logins have BYPASSRLS on only one of the two servers: {', '.join(plan.other_bypass)}",
            "They see other rows than in the source.",
            "Set it as in the source with ALTER ROLE.",
        )


def _describe_omissions(plan: RolePlan, facts: TargetFacts) -> Iterator[Finding]:
    if plan.forbidden:
        yield Finding(
            "warn",
            "Some rights of the source's roles are not granted, because they can give control of the server",
            remedy="If the roles need them, have a PostgreSQL superuser run: "
            f"{_list_statements(plan.forbidden)}",
        )
    if plan.refused:
        yield Shortfall(
            "warn",
            f'The role "{facts.user}" cannot grant some rights of the source\'s roles',
            remedy=f"After the restore, have a PostgreSQL superuser run: {_list_statements(plan.refused)}",
        )
    if plan.unsupported:
        yield Shortfall(
            "warn",
            f"PostgreSQL {facts.major} cannot have these memberships as they were, so they are not granted: "
            f"{_list_memberships(plan.unsupported)}",
            "The server lacks the predefined role, or the options INHERIT and SET of PostgreSQL 16.",
            "Grant the rights that these roles need after the restore.",
        )
    if plan.doubtful_settings:
        yield Forecast(
            "warn",
            f'The role "{facts.user}" probably cannot restore some settings of roles',
            f"These are: {_list_settings(plan.doubtful_settings)}.",
            "The job lists those that the server refuses. Have a PostgreSQL superuser set them with ALTER "
            "ROLE.",
        )


def _describe_unsaved(plan: RolePlan, facts: TargetFacts) -> Iterator[Finding]:
    if plan.passwordless:
        statements = (f"ALTER ROLE {quote_identifier(name)} PASSWORD '...'" for name in plan.passwordless)
        existing = " Existing roles keep any that they have." if facts.roles & {*plan.passwordless} else ""
        # Otherwise the source may use no passwords at all.
        had_password = any("PASSWORD" in role.omitted for role in plan.roles)
        kind = Shortfall if had_password else Finding
        yield kind(
            "warn",
            f"These logins return without a password: {', '.join(plan.passwordless)}",
            "The saved role definitions lack them. Only a role that can read pg_authid saves passwords, and "
            f"an unencrypted backup has only those of the database's own roles.{existing}",
            f"Set each password after the restore: {_list_statements(statements)}",
        )
    names = [role.name for role in plan.roles if "SETTINGS" in role.omitted]
    if names:
        yield Shortfall(
            "warn",
            f"These roles return without their settings: {', '.join(names)}",
            "An unencrypted backup has only the settings of the database's own roles.",
            "Set them after the restore with ALTER ROLE.",
        )


def _describe_lacking(plan: RolePlan) -> str:
    """Return sentences that name the plan's roles and memberships, or "" if it has none."""
    memberships = [one for one in (*plan.memberships, *plan.blocked) if one.gives_rights]
    listed = f" Memberships: {_list_memberships(memberships)}." if memberships else ""
    return f"{_describe_roles(plan)}{listed}".strip()


def _describe_roles(plan: RolePlan) -> str:
    kinds = {
        "Logins": [role.name for role in plan.roles if role.is_login],
        "Roles without login": [role.name for role in plan.roles if not role.is_login],
    }
    return " ".join(f"{kind}: {', '.join(names)}." for kind, names in kinds.items() if names)


def _missing_title(names: set[str]) -> str:
    return f"The server is missing {pluralize(len(names), 'role')}: {format_names(names)}"


def _list_memberships(memberships: Iterable[Membership]) -> str:
    return ", ".join(f"{one.member} in {one.group}" for one in memberships)


def _list_settings(settings: Iterable[tuple[str, str]]) -> str:
    return ", ".join(f"{name} of {role}" for role, name in settings)


def _list_statements(statements: Iterable[str]) -> str:
    return " ".join(f"{statement};" for statement in statements)


def _names(value: object) -> set[str]:
    """Return the role names in a manifest's list, or in the keys of its object."""
    return (
        {name for name in value if name and isinstance(name, str)}
        if isinstance(value, list | dict)
        else set()
    )
