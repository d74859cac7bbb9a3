"""Write the statements that give logins back what they lost, or take away what they gained."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import cache

from jobs.pgtools.database_settings import PUBLIC
from jobs.restore.access.compare import Change
from jobs.restore.access.model import (
    ALL_ROWS,
    BYPASS,
    DATABASE,
    DATABASE_OWNER,
    OWNERSHIP,
    PRIVILEGES,
    SOME_ROWS,
    Name,
    Right,
    Roles,
    roles_by_right,
)
from jobs.util.text import quote_identifier

Rights = dict[tuple[str, str, tuple[Name, ...]], set[Right]]  # by kind, role and objects


class Statements:
    """A script for the database `database`, whose server has `roles`. The role `user` is to run it."""

    def __init__(self, database: str, roles: Roles, user: str) -> None:
        self._database, self._roles, self._user = database, roles, user
        self._new_roles: set[str] = set()
        self._role_changes: set[str] = set()
        self._table_changes: set[str] = set()
        self._owners: dict[tuple[str, Name], str] = {}
        self._policies: dict[tuple[Name, str], set[str]] = {}
        self._grants: Rights = defaultdict(set)
        self._revokes: Rights = defaultdict(set)
        self._roles_by_right = cache(roles_by_right)
        self._quote = cache(self._quote_name)

    def give_back(self, losses: list[Change]) -> list[str]:
        for loss in losses:
            self._add_members(loss)
            if loss.right == OWNERSHIP:
                self._restore_owner(loss)
        for loss in losses:
            is_in_place = loss.role in self._roles_by_right(loss.actual).get(loss.right, ())
            if is_in_place or loss.right == OWNERSHIP:
                continue
            if loss.right == SOME_ROWS:
                self._restore_row_security(loss)
            elif self._new_owner(loss) != loss.role:
                self._grants[loss.actual.kind, loss.role, tuple(loss.names)].add(loss.right)
        return self._script()

    def take_away(self, gains: list[Change]) -> list[str]:
        for gain in gains:
            if gain.right == OWNERSHIP:
                self._restore_owner(gain)
        for gain in gains:
            if gain.right == OWNERSHIP or (gain.role == gain.actual.owner and self._new_owner(gain)):
                continue
            if gain.right in (SOME_ROWS, ALL_ROWS):
                self._restore_row_security(gain)
            else:
                self._revokes[gain.actual.kind, gain.role, tuple(gain.names)].add(gain.right)
                self._grant_again(gain, [gain.right.name], gain.role)
        return self._script()

    def _grant_again(self, change: Change, privileges: Collection[str], deprived: str) -> None:
        """Restore the expected grants that disappear, or are missed, once `deprived` loses `privileges`."""
        for role, right in change.expected.grants:
            if right.name not in privileges or role == change.expected.owner:
                continue
            is_missing = role == deprived or (role, right) not in change.actual.grants
            if is_missing and role in self._roles.members:
                self._grants[change.actual.kind, role, tuple(change.names)].add(right)

    def _add_members(self, loss: Change) -> None:
        """Create the logins and the role through which they had a right, and make them its members."""
        self._require_role(loss.role)
        for login in loss.logins - self._roles.logins_of([loss.role]):
            self._require_role(login)
            if login not in self._roles.logins:
                self._role_changes.add(f"ALTER ROLE {_role(login)} LOGIN;")
            if loss.role == BYPASS:
                self._role_changes.add(f"ALTER ROLE {_role(login)} BYPASSRLS;")
            elif loss.role not in (login, PUBLIC):
                self._role_changes.add(f"GRANT {_role(loss.role)} TO {_role(login)};")

    def _require_role(self, role: str) -> None:
        if role not in self._roles.members:
            self._new_roles.add(f"CREATE ROLE {_role(role)};")

    def _restore_owner(self, change: Change) -> None:
        owner = change.expected.owner
        if owner in (change.actual.owner, DATABASE_OWNER):
            return
        self._require_role(owner)
        is_member = self._user in self._roles.logins_of([owner])
        if not is_member and self._roles.superusers.isdisjoint([self._user, owner]):
            # Only a member can assign objects to a role, and back them up afterwards.
            self._role_changes.add(f"GRANT {_role(owner)} TO {_role(self._user)};")
        for name in change.names:
            self._owners[change.actual.kind, name] = owner
        self._grant_again(change, PRIVILEGES[change.actual.kind], change.actual.owner)

    def _new_owner(self, change: Change) -> str | None:
        return self._owners.get((change.actual.kind, change.names[0]))

    def _restore_row_security(self, change: Change) -> None:
        """Restore the policies' roles and turn row security on. Turning it off is left to the user."""
        expected, actual = change.expected, change.actual
        existing = {policy for policy, _ in actual.policies}
        differing = {policy for policy, role in expected.policies ^ actual.policies if role == change.role}
        for name in change.names:
            if expected.row_security and not actual.row_security:
                self._table_changes.add(f"ALTER TABLE {self._quote(name)} ENABLE ROW LEVEL SECURITY;")
            for policy, role in expected.policies:
                is_available = role == change.role or role in self._roles.members
                if policy in differing & existing and is_available:
                    self._policies.setdefault((name, policy), set()).add(role)

    def _script(self) -> list[str]:
        """Return the statements in order: a new owner needs its schema, and a sequence follows its table."""
        script = [*sorted(self._new_roles), *sorted(self._role_changes)]
        for kind in PRIVILEGES:
            for (owned_kind, name), owner in sorted(self._owners.items()):
                if owned_kind == kind:
                    script.append(f"ALTER {kind} {self._quote(name)} OWNER TO {_role(owner)};")
            script += [f"REVOKE {what} FROM {who};" for what, who in self._merge(self._revokes, kind)]
            script += [f"GRANT {what} TO {who};" for what, who in self._merge(self._grants, kind)]
        for (name, policy), roles in sorted(self._policies.items()):
            script.append(
                f"ALTER POLICY {quote_identifier(policy)} ON {self._quote(name)} TO {_roles(roles)};"
            )
        return script + sorted(self._table_changes)

    def _merge(self, changes: Rights, kind: str) -> Iterator[tuple[str, str]]:
        """Yield "rights ON objects" for the objects of one kind, with all the roles that it concerns."""
        merged = defaultdict(set)
        for (granted_kind, role, names), rights in sorted(changes.items()):
            if granted_kind == kind:
                merged[", ".join(map(_privilege, sorted(rights))), names].add(role)
        for (privileges, names), roles in merged.items():
            objects = ", ".join(map(self._quote, names))
            yield f"{privileges} ON {kind} {objects}", _roles(roles)

    def _quote_name(self, name: Name) -> str:
        if name == DATABASE:
            return quote_identifier(self._database)
        return ".".join(quote_identifier(part) for part in name if part)


def _privilege(right: Right) -> str:
    if right.column:
        return f"{right.name} ({quote_identifier(right.column)})"
    return right.name


def _role(name: str) -> str:
    return "PUBLIC" if name == PUBLIC else quote_identifier(name)


def _roles(names: Iterable[str]) -> str:
    return ", ".join(map(_role, sorted(names)))
