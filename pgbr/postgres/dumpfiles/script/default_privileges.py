"""Keep a database's ALTER DEFAULT PRIVILEGES away from the objects that a restore creates.

A dump states each object's privileges relative to PostgreSQL's built-in ones. The target's default privileges
would be added to them, and no statement of the dump would take them away.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

import psycopg

from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.script.policy import quote_ascii_identifier

OBJECT_TYPES = {
    "r": "TABLES", "S": "SEQUENCES", "f": "FUNCTIONS", "T": "TYPES", "n": "SCHEMAS", "L": "LARGE OBJECTS",
}  # fmt: skip
PRIVILEGES = frozenset(
    {"SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE", "REFERENCES", "TRIGGER", "MAINTAIN"}
    | {"EXECUTE", "USAGE", "CREATE"}
)
# An entry for one schema only adds privileges. An entry for all schemas replaces the built-in ones, of which
# only PUBLIC's on functions and types matter here.
DEFAULT_PRIVILEGES = """
SELECT o.rolname::text, COALESCE(n.nspname::text, ''), d.defaclobjtype::text,
    COALESCE(g.rolname::text, ''), a.privileges, a.grantable, a.added
FROM pg_catalog.pg_default_acl d
JOIN pg_catalog.pg_roles o ON o.oid = d.defaclrole
JOIN pg_catalog.pg_roles me ON me.rolname = COALESCE(NULLIF(%(role)s::text, ''), current_user::text)
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = d.defaclnamespace
CROSS JOIN LATERAL (
    SELECT e.grantee, pg_catalog.array_agg(e.privilege_type), e.is_grantable, true
    FROM pg_catalog.aclexplode(NULLIF(d.defaclacl, '{}')) e
    WHERE e.grantee <> o.oid AND NOT (e.grantee = 0 AND n.oid IS NULL AND d.defaclobjtype IN ('f', 'T'))
    GROUP BY e.grantee, e.is_grantable
    UNION ALL
    SELECT 0, ARRAY[CASE d.defaclobjtype WHEN 'f' THEN 'EXECUTE' ELSE 'USAGE' END], false, false
    WHERE n.oid IS NULL AND d.defaclobjtype IN ('f', 'T')
        AND NOT EXISTS (SELECT FROM pg_catalog.aclexplode(NULLIF(d.defaclacl, '{}')) e WHERE e.grantee = 0)
) AS a (grantee, privileges, grantable, added)
LEFT JOIN pg_catalog.pg_roles g ON g.oid = a.grantee
WHERE %(everyone)s OR o.oid = me.oid OR %(any_creator)s AND pg_catalog.pg_has_role(me.oid, o.oid, 'USAGE')
ORDER BY 1, 2, 3, 4, 6
"""


@dataclass(frozen=True)
class DefaultPrivilege:
    """One difference from the built-in privileges of the objects that the role `creator` creates.

    `schema` is "" for all schemas, and `grantee` is "" for PUBLIC. `added` is false for a revocation.
    """

    creator: str
    schema: str
    objects: str
    grantee: str
    privileges: tuple[str, ...]
    grantable: bool
    added: bool

    def statement(self, *, enable: bool) -> bytes:
        """Return the ASCII statement that sets this default privilege, or that removes it."""
        head = b"ALTER DEFAULT PRIVILEGES FOR ROLE " + quote_ascii_identifier(self.creator)
        head += b" IN SCHEMA " + quote_ascii_identifier(self.schema) if self.schema else b""
        what = f"{', '.join(self.privileges)} ON {self.objects}".encode()
        grantee = quote_ascii_identifier(self.grantee) if self.grantee else b"PUBLIC"
        if enable != self.added:
            return b"%s REVOKE %s FROM %s" % (head, what, grantee)
        option = b" WITH GRANT OPTION" if self.grantable else b""
        return b"%s GRANT %s TO %s%s" % (head, what, grantee, option)


def read_default_privileges(
    session: Session, role: str = "", *, any_creator: bool = False, everyone: bool = False
) -> list[DefaultPrivilege]:
    """Return the default privileges for objects that `role` creates. "" stands for the current role.

    `any_creator` adds those of the roles whose rights it has, to which a script may switch. `everyone` adds
    those of all roles.
    """
    values = {"role": role, "any_creator": any_creator, "everyone": everyone}
    rows = session.execute(DEFAULT_PRIVILEGES, values).fetchall()
    return [
        DefaultPrivilege(creator, schema, OBJECT_TYPES[kind], grantee, tuple(privileges), grantable, added)
        for creator, schema, kind, grantee, privileges, grantable, added in rows
        if kind in OBJECT_TYPES and PRIVILEGES.issuperset(privileges)
    ]


def suspend(session: Session, *, script: bool = False) -> list[DefaultPrivilege]:
    """Remove the current role's default privileges in the open transaction, and return them for `resume`.

    A `script` may switch roles. It may also have been dumped without privileges, so revocations stay.
    """
    found = [one for one in read_default_privileges(session, any_creator=script) if one.added or not script]
    for one in found:
        session.execute(one.statement(enable=False))
    return found


def resume(session: Session, removed: Iterable[DefaultPrivilege]) -> None:
    """Set default privileges again before the transaction commits, so that no session sees them missing."""
    for one in removed:
        # The restore may have dropped the schema or the role.
        with (
            suppress(psycopg.errors.InvalidSchemaName, psycopg.errors.UndefinedObject),
            session.transaction(),
        ):
            session.execute(one.statement(enable=True))
