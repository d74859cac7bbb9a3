"""Read-only inspection of the roles and memberships of a restore's target server."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import QueryFailed

# Memberships have had the options INHERIT and SET since PostgreSQL 16.
ROLES_QUERY = """
    SELECT
        (SELECT json_object_agg(r.rolname, concat_ws(' ',
            CASE WHEN r.rolsuper THEN 'SUPERUSER' END, CASE WHEN r.rolcreaterole THEN 'CREATEROLE' END,
            CASE WHEN r.rolcreatedb THEN 'CREATEDB' END, CASE WHEN r.rolreplication THEN 'REPLICATION' END,
            CASE WHEN r.rolbypassrls THEN 'BYPASSRLS' END, CASE WHEN NOT r.rolinherit THEN 'NOINHERIT' END))
            FROM pg_roles r),
        ARRAY(SELECT json_build_array(pg_get_userbyid(m.roleid), pg_get_userbyid(m.member),
            NOT to_jsonb(m) @> '{"inherit_option": false, "set_option": false}') FROM pg_auth_members m),
        ARRAY(SELECT r.rolname::text FROM pg_roles r WHERE pg_has_role(r.oid, 'MEMBER WITH ADMIN OPTION')),
        ARRAY(SELECT r.rolname::text FROM pg_roles r WHERE pg_has_role(r.oid, 'USAGE')),
        ARRAY(SELECT ARRAY[r.rolname, lower(split_part(c, '=', 1))] FROM pg_roles r, unnest(r.rolconfig) c)
"""
# pg_settings does not list "role", which any role may set.
CREATOR_QUERY = """
    SELECT ARRAY(SELECT lower(s.name) FROM pg_settings s WHERE s.context IN ('user', 'backend'))
        || ARRAY['role'], has_table_privilege('pg_authid', 'SELECT')
"""
PASSWORDS_QUERY = "SELECT r.rolname::text FROM pg_authid r WHERE r.rolpassword IS NOT NULL"


@dataclass(frozen=True)
class TargetRoles:
    """The roles of a target server, as the connected role sees them.

    - `attributes`: each role's attributes, as the keywords of CREATE ROLE, apart from LOGIN.
    - `memberships`: all (group, member) pairs. With those in `usable`, the member has the group's rights.
    - `administered`: the roles on which the connected role has the ADMIN option.
    - `role_settings`: (role, setting in lower case) for each setting that a role has in all databases.
    - `user_settings`: the settings that need no superuser, in lower case.
    - `with_password`: the roles that are known to have a password.
    """

    attributes: Mapping[str, frozenset[str]] = field(default_factory=dict)
    memberships: frozenset[tuple[str, str]] = frozenset()
    usable: frozenset[tuple[str, str]] = frozenset()
    administered: frozenset[str] = frozenset()
    role_settings: frozenset[tuple[str, str]] = frozenset()
    user_settings: frozenset[str] = frozenset()
    with_password: frozenset[str] = frozenset()
    inherited: frozenset[str] = frozenset()  # the roles whose rights the connected role has without SET ROLE

    @property
    def superusers(self) -> set[str]:
        return {name for name, attributes in self.attributes.items() if "SUPERUSER" in attributes}


def inspect_roles(session: Session, *, creating: bool) -> TargetRoles:
    """Return the server's roles, or raise `QueryFailed`.

    `user_settings` and `with_password` are read only if the restore is `creating` roles.
    """
    settings: list[str] = []
    passwords: list[tuple[str, ...]] = []
    try:
        with read_only_transaction(session):
            [(roles, members, administered, inherited, configured)] = session.execute(ROLES_QUERY).fetchall()
            if creating:
                [(settings, readable)] = session.execute(CREATOR_QUERY).fetchall()
                if readable:
                    passwords = session.execute(PASSWORDS_QUERY).fetchall()
        memberships: set[tuple[str, str]] = set()
        usable: set[tuple[str, str]] = set()
        for group, member, is_usable in members:
            membership = (str(group), str(member))
            memberships.add(membership)
            if is_usable:
                usable.add(membership)
        return TargetRoles(
            attributes={name: frozenset(words.split()) for name, words in roles.items()},
            memberships=frozenset(memberships),
            usable=frozenset(usable),
            administered=frozenset(administered),
            role_settings=frozenset((role, name) for role, name in configured),
            user_settings=frozenset(settings),
            with_password=frozenset(name for (name,) in passwords),
            inherited=frozenset(inherited),
        )
    except TypeError, ValueError, AttributeError:
        raise QueryFailed("The server's response is not valid for PostgreSQL. Check the address.") from None
