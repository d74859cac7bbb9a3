"""Read the owners, privileges and policies of a database, and the roles of its server, from the catalogs."""

from __future__ import annotations

from jobs.restore.access_check.model import PRIVILEGES, DatabaseAccess, Name, Policy, Right, Rules
from pgbr.postgres.client.connection.session import Session, read_only_transaction, read_rows
from pgbr.postgres.database_settings import read_settings
from pgbr.postgres.dumpfiles.script.default_privileges import read_default_privileges
from pgbr.postgres.introspect.server_roles import inspect_roles
from pgbr.postgres.restore.saved_roles import Membership, SavedRole, SavedRoles

# One row for each distinct set of rules, with its objects. Parts of other objects need no privileges, such
# as an identity column's sequence, and no dump has an extension's routines and types.
RULES = """
WITH objects (class, oid, kind, namespace, name, arguments, owner, acl, secured, forced) AS (
    SELECT tableoid, oid, 'SCHEMA', oid, '', '', nspowner, COALESCE(nspacl, acldefault('n', nspowner)),
        false, false
    FROM pg_namespace
    UNION ALL
    SELECT tableoid, oid, 'SEQUENCE', relnamespace, relname::text, '', relowner,
        COALESCE(relacl, acldefault('s', relowner)), false, false
    FROM pg_class WHERE relkind = 'S'
    UNION ALL
    SELECT tableoid, oid, 'TABLE', relnamespace, relname::text, '', relowner,
        COALESCE(relacl, acldefault('r', relowner)), relrowsecurity, relforcerowsecurity
    FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
    UNION ALL
    SELECT tableoid, oid, 'TYPE', typnamespace, typname::text, '', typowner, NULL, false, false
    FROM pg_type
    WHERE typtype IN ('d', 'e', 'r') OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c')
    UNION ALL
    SELECT tableoid, oid, 'ROUTINE', pronamespace, proname::text,
        '(' || pg_get_function_identity_arguments(oid) || ')', proowner,
        COALESCE(proacl, acldefault('f', proowner)), prosecdef, false
    FROM pg_proc WHERE oid >= 16384 AND prokind <> 'a'
), described AS (
    SELECT o.*, n.nspname,
        CASE kind WHEN 'TABLE' THEN ARRAY(
            SELECT attname FROM pg_attribute WHERE attrelid = o.oid AND attnum > 0) END AS columns,
        CASE kind WHEN 'TABLE' THEN ARRAY(
            SELECT ARRAY[e.grantee::text, e.privilege_type, attname::text]
            FROM pg_attribute, aclexplode(NULLIF(attacl, '{}')) e
            WHERE attrelid = o.oid AND attacl IS NOT NULL AND NOT attisdropped) END AS column_grants
    FROM objects o JOIN pg_namespace n ON n.oid = o.namespace
    WHERE n.nspname !~ '^(pg_|information_schema$)' AND NOT EXISTS (
        SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.objsubid) = (o.class, o.oid, 0)
        AND (d.deptype = 'i' OR d.deptype = 'e' AND kind IN ('TYPE', 'ROUTINE'))
        OFFSET 0)  -- This keeps the index in use while the catalogs have no statistics.
)
SELECT kind, owner::text, secured, forced,
    column_grants || ARRAY(
        SELECT ARRAY[e.grantee::text, e.privilege_type, ''] FROM aclexplode(NULLIF(acl, '{}')) e),
    json_agg(json_build_array(nspname, name, arguments, columns))
FROM described GROUP BY kind, owner, acl, secured, forced, column_grants
"""
# No role can have the name "public".
POLICIES = """
SELECT schemaname::text, tablename::text, policyname::text, permissive = 'PERMISSIVE', cmd,
    array_replace(roles::text[], 'public', ''),
    concat(' USING (' || qual || ')', ' WITH CHECK (' || with_check || ')')
FROM pg_policies
"""
VIEW_OPTIONS = """
SELECT nspname::text, relname::text, option_name
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace, pg_options_to_table(reloptions)
WHERE CASE WHEN option_name IN ('security_invoker', 'security_barrier') THEN option_value::boolean END
"""
PARENTS = """
SELECT ARRAY[cn.nspname, c.relname]::text[], ARRAY[pn.nspname, p.relname]::text[]
FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid JOIN pg_class p ON p.oid = inhparent
JOIN pg_namespace cn ON cn.oid = c.relnamespace JOIN pg_namespace pn ON pn.oid = p.relnamespace
WHERE p.relkind = 'p'
"""
ROLE_NAMES = """
SELECT id::text, CASE id WHEN 0 THEN '' ELSE pg_get_userbyid(id)::text END FROM unnest(%s::oid[]) AS id
"""
OWN_ROLES = "SELECT session_user::text, current_user::text"
LOGINS = "SELECT rolname::text FROM pg_roles WHERE rolcanlogin"


def read_access(session: Session) -> DatabaseAccess:
    """Return the rules of the schemas, relations, types and routines in the session's database."""
    access = read_privileges(session)
    for policy in read_policies(session):
        access.add_policy(policy)
    return access


def read_privileges(session: Session) -> DatabaseAccess:
    """Return those rules without the policies, whose conditions cannot be read while a table is locked."""
    with read_only_transaction(session):
        rows = session.execute(RULES).fetchall()
        oids: set[str] = set()
        for _, owner, _, _, grants, _ in rows:
            oids.update([owner], (role for role, _, _ in grants))
        role_names = dict(session.execute(ROLE_NAMES, [list(oids)]).fetchall())
        defaults = read_default_privileges(session, everyone=True)
        options = {(Name(schema, view), option) for schema, view, option in session.execute(VIEW_OPTIONS)}
        parents = {Name(*partition): Name(*parent) for partition, parent in session.execute(PARENTS)}
    access = DatabaseAccess(defaults=defaults, view_options=options, parents=parents)
    for kind, owner, secured, forced, grants, objects in rows:
        rights = set()
        for role, privilege, column in grants:
            if privilege in PRIVILEGES[kind]:
                rights.add((role_names[role], Right(privilege, column)))
        rules = Rules(kind, role_names[owner], frozenset(rights), secured and kind == "TABLE", forced)
        for schema, item, arguments, columns in objects:
            name = Name(schema, item, arguments)
            access.objects[name] = rules
            if kind == "TABLE":
                access.columns[name] = columns
            elif secured:
                access.definers.add(name)
    return access


def add_database(session: Session, access: DatabaseAccess, name: str) -> None:
    """Add the rules of the database `name` itself to `access`, if it exists."""
    if settings := read_settings(session, name):
        access.add_database(settings)


def read_policies(session: Session) -> list[Policy]:
    rows = read_rows(session, POLICIES)
    return [
        Policy(Name(schema, table), name, is_permissive, command, frozenset(roles), conditions)
        for schema, table, name, is_permissive, command, roles, conditions in rows
    ]


def read_roles(session: Session) -> SavedRoles:
    """Return the server's roles and usable memberships, in the form in which a backup has the source's."""
    found = inspect_roles(session, creating=False)
    logins = {name for (name,) in read_rows(session, LOGINS)}
    saved = SavedRoles(memberships={pair: Membership(*pair) for pair in found.usable})
    for name, attributes in found.attributes.items():
        saved.roles[name] = SavedRole(name, set(attributes))
        if name in logins:
            saved.roles[name].attributes.add("LOGIN")
    return saved
