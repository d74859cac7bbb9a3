"""Work out who should have access to an object that is new to the target.

The target may have different role names. The tables on both sides show which role stands for which.
A refresh infers its new owners separately, so that this check can notice when it is wrong.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from jobs.restore.access_check.model import DatabaseAccess, Right, Rules, rename_roles
from pgbr.postgres.database_settings import PUBLIC
from pgbr.util.groups import group_by

# Applications often go without these, so a counterpart need not have them.
OPTIONAL_RIGHTS = {"TABLE": {"TRUNCATE"}, "SEQUENCE": {"SELECT", "UPDATE"}, "SCHEMA": {"CREATE"}}

RightsByRole = dict[str, set[Right]]
Need = tuple[int, frozenset[Right]]  # the number of a shared table's rules, and a role's rights in the source


class Counterparts:
    """For each role of the source, the target's roles that have its privileges on every shared table."""

    def __init__(self, source: DatabaseAccess, target: DatabaseAccess) -> None:
        self._grantees: dict[str, set[str]] = {}
        self._owners: dict[str, set[str]] = {}
        known = {PUBLIC}
        pairs = set()
        for name in source.tables & target.tables:
            pairs.add((_on_columns(source.objects[name], target.columns[name]), target.objects[name]))
        held: list[RightsByRole] = []  # in the target, for each pair
        needs = defaultdict[str, list[Need]](list)
        for number, (in_source, in_target) in enumerate(pairs):
            self._owners.setdefault(in_source.owner, set()).add(in_target.owner)
            held.append(_rights_by_role(in_target))
            known.update(held[number])
            for role, rights in _rights_by_role(in_source).items():
                needs[role].append((number, frozenset(rights)))
        # Thousands of roles can have the same privileges, and then share one search.
        for wanted, roles in group_by(needs, lambda role: tuple(needs[role])).items():
            others = _roles_that_meet(wanted, held)
            for role in roles:
                if role in others or role == PUBLIC:
                    self._grantees[role] = {role}
                elif role in known:
                    self._grantees[role] = others | {role}
                else:
                    self._grantees[role] = others

    def of(self, role: str) -> set[str]:
        return self._grantees.get(role, set())

    def translate(self, rules: Rules) -> Rules:
        """Return an object's rules in the source with the target's roles."""
        return rename_roles(rules, self._grantees, self._owners)


def without_optional_rights(rules: Rules) -> Rules:
    optional = OPTIONAL_RIGHTS.get(rules.kind, ())
    needed = {(role, right) for role, right in rules.grants if right.name not in optional}
    return rules._replace(grants=frozenset(needed))


def _on_columns(rules: Rules, columns: list[str]) -> Rules:
    """Return the rules without the grants on other columns."""
    others = {(role, right) for role, right in rules.grants if right.column and right.column not in columns}
    return rules._replace(grants=rules.grants - others) if others else rules


def _roles_that_meet(needs: Sequence[Need], held: list[RightsByRole]) -> set[str]:
    first, _ = needs[0]
    roles = held[first].keys() - {PUBLIC}
    for number, rights in needs:
        roles = {role for role in roles if _covers(held[number].get(role, set()), rights)}
    return roles


def _covers(held: set[Right], rights: frozenset[Right]) -> bool:
    return all(right in held or Right(right.name) in held for right in rights)


def _rights_by_role(rules: Rules) -> RightsByRole:
    rights = defaultdict(set)
    for role, right in without_optional_rights(rules).grants:
        rights[role].add(right)
    return rights
