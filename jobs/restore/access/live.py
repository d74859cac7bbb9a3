"""Read the owners, privileges and policies of a database, and the roles of its server, from the catalogs."""

from __future__ import annotations

from jobs.pgtools.connection.session import Session, read_only_transaction
from jobs.pgtools.introspect.roles import inspect_roles
from jobs.pgtools.restore.roles import Membership, SavedRole, SavedRoles
from jobs.restore.access.model import PRIVILEGES, DatabaseAccess, Name, Right, Rules

# One row for each distinct set of rules, with its objects. An identity column's sequence needs no
# privileges, so it is left out. OFFSET 0 keeps the index in use while the catalogs have no statistics.
RULES = """
WITH objects (class, oid, kind, namespace, name, owner, acl, secured, forced) AS (
    SELECT tableoid, oid, 'SCHEMA', oid, '', nspowner, COALESCE(nspacl, acldefault('n', nspowner)),
        false, false
    FROM pg_namespace
    UNION ALL
    SELECT tableoid, oid, 'SEQUENCE', relnamespace, relname::text, relowner,
        COALESCE(relacl, acldefault('s', relowner)), false, false
    FROM pg_class WHERE relkind = 'S'
    UNION ALL
    SELECT tableoid, oid, 'TABLE', relnamespace, relname::text, relowner,
        COALESCE(relacl, acldefault('r', relowner)), relrowsecurity, relforcerowsecurity
    FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
), described AS (
    SELECT o.*, n.nspname,
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = o.oid AND attnum > 0) AS columns,
        ARRAY(SELECT ARRAY[e.grantee::text, e.privilege_type, attname::text]
            FROM pg_attribute, aclexplode(NULLIF(attacl, '{}')) e
            WHERE attrelid = o.oid AND attacl IS NOT NULL AND NOT attisdropped) AS column_grants,
        ARRAY(SELECT ARRAY[polname::text, unnest(polroles)::text]
            FROM pg_policy WHERE polrelid = o.oid AND polpermissive) AS policies
    FROM objects o JOIN pg_namespace n ON n.oid = o.namespace
    WHERE n.nspname !~ '^(pg_|information_schema$)' AND NOT EXISTS (
        SELECT FROM pg_depend d
        WHERE (d.classid, d.objid, d.objsubid) = (o.class, o.oid, 0) AND d.deptype = 'i' OFFSET 0)
)
SELECT kind, owner::text, secured, forced, policies,
    column_grants || ARRAY(
        SELECT ARRAY[e.grantee::text, e.privilege_type, ''] FROM aclexplode(NULLIF(acl, '{}')) e),
    json_agg(json_build_array(nspname, name, columns))
FROM described GROUP BY kind, owner, acl, secured, forced, policies, column_grants
"""
ROLE_NAMES = """
SELECT id::text, CASE id WHEN 0 THEN '' ELSE pg_get_userbyid(id)::text END FROM unnest(%s::oid[]) AS id
"""
LOGINS = "SELECT rolname::text FROM pg_roles WHERE rolcanlogin"


def read_access(session: Session) -> DatabaseAccess:
    """Return the rules of the schemas, tables, views and sequences in the session's database."""
    with read_only_transaction(session):
        session.execute("SET LOCAL jit = off")
        rows = session.execute(RULES).fetchall()
        oids: set[str] = set()
        for _, owner, _, _, policies, grants, _ in rows:
            oids.update([owner], (role for _, role in policies), (role for role, _, _ in grants))
        role_names = dict(session.execute(ROLE_NAMES, [list(oids)]).fetchall())
    access = DatabaseAccess()
    for kind, owner, secured, forced, policies, grants, objects in rows:
        rights = set()
        for role, privilege, column in grants:
            if privilege in PRIVILEGES[kind]:
                rights.add((role_names[role], Right(privilege, column)))
        admitted = frozenset((policy, role_names[role]) for policy, role in policies)
        rules = Rules(kind, role_names[owner], frozenset(rights), secured, forced, admitted)
        for schema, relation, columns in objects:
            access.objects[Name(schema, relation)] = rules
            access.columns[Name(schema, relation)] = columns
    return access


def read_roles(session: Session) -> SavedRoles:
    """Return the server's roles and usable memberships, in the form in which a backup has the source's."""
    found = inspect_roles(session, creating=False)
    with read_only_transaction(session):
        logins = {name for (name,) in session.execute(LOGINS)}
    saved = SavedRoles(memberships={pair: Membership(*pair) for pair in found.usable})
    for name, attributes in found.attributes.items():
        saved.roles[name] = SavedRole(name, set(attributes))
        if name in logins:
            saved.roles[name].attributes.add("LOGIN")
    return saved
