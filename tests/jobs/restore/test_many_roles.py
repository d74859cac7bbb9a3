"""The work of the access check grows with the number of roles, and not with its square."""

from unittest.mock import Mock

from jobs.restore.access_check import counterparts
from jobs.restore.access_check.compare import resolve_roles
from jobs.restore.access_check.model import DatabaseAccess, Name, Right, Rules
from pgbr.postgres.restore import saved_roles

ROLES = [f"user_{number}" for number in range(100)]


def readable_by(roles):
    table = Name("public", "orders")
    rules = Rules("TABLE", "owner", frozenset((role, Right("SELECT")) for role in roles))
    return DatabaseAccess({table: rules}, columns={table: ["id"]})


def test_roles_with_equal_privileges_are_not_each_compared_with_all_roles(monkeypatch):
    covers = Mock(side_effect=counterparts._covers)
    monkeypatch.setattr(counterparts, "_covers", covers)
    found = counterparts.Counterparts(readable_by([*ROLES, "only_in_source"]), readable_by(ROLES))
    assert [found.of(role) for role in ROLES] == [{role} for role in ROLES]
    assert found.of("only_in_source") == set(ROLES)
    assert covers.call_count <= 2 * len(ROLES)


def test_memberships_are_arranged_once_for_all_logins(monkeypatch):
    statements = ["CREATE ROLE staff;", "CREATE ROLE readers;", "GRANT readers TO staff;"]
    for role in ROLES:
        statements += [f"CREATE ROLE {role};", f"ALTER ROLE {role} WITH LOGIN;", f"GRANT staff TO {role};"]
    saved = saved_roles.parse_roles("\n".join(statements).encode())
    arrange = Mock(side_effect=saved_roles.group_by)
    monkeypatch.setattr(saved_roles, "group_by", arrange)
    assert resolve_roles(saved).logins_of(["readers"]) == set(ROLES)
    assert arrange.call_count <= 2
