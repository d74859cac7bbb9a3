"""Give the objects of a restored database the owners and privileges that they have in the target.

An object that the target lacks belongs to the counterpart of its owner in the source, or else to the owner
of the target database. It keeps the source's grants, and gets the target's default privileges.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from jobs.restore.refresh.counterparts import ObjectKey, choose, object_key, source_grantees, source_owners
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script import default_privileges
from pgbr.util.text import format_names, quote_identifier

Notes = defaultdict[tuple[str, str], list[str]]  # (finding, advice): the objects that the warning lists

# `kind` is the keyword in ALTER and GRANT. Extensions' members and the parts of other objects are left out,
# except the sequences of columns: they follow their table's owner, but have privileges of their own.
OBJECTS = """
WITH objects (class, oid, kind, namespace, owner, acl, letter, name) AS (
    SELECT tableoid, oid, 'SCHEMA', oid, nspowner, nspacl, 'n', nspname::text FROM pg_namespace
    UNION ALL SELECT tableoid, oid, 'TABLE', relnamespace, relowner, relacl, 'r', relname FROM pg_class
        WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
    UNION ALL SELECT tableoid, oid, 'SEQUENCE', relnamespace, relowner, relacl, 's', relname FROM pg_class
        WHERE relkind = 'S'
    UNION ALL SELECT tableoid, oid, 'ROUTINE', pronamespace, proowner, proacl, 'f',
        format('%s(%s)', proname, oidvectortypes(proargtypes)) FROM pg_proc
    UNION ALL SELECT tableoid, oid, 'TYPE', typnamespace, typowner, typacl, 'T', typname FROM pg_type
        WHERE typisdefined
    UNION ALL SELECT tableoid, oid, 'STATISTICS', stxnamespace, stxowner, NULL, NULL, stxname
        FROM pg_statistic_ext
    UNION ALL SELECT tableoid, oid, 'COLLATION', collnamespace, collowner, NULL, NULL, collname
        FROM pg_collation
    UNION ALL SELECT 'pg_largeobject'::regclass::oid, oid, 'LARGE OBJECT', 0, lomowner, lomacl, 'L', ''
        FROM pg_largeobject_metadata
)
SELECT o.kind, (pg_identify_object(o.class, o.oid, 0)).identity, o.oid, COALESCE(n.nspname::text, ''),
    pg_get_userbyid(o.owner)::text, pg_has_role(o.owner, 'USAGE'),
    o.kind = 'SEQUENCE' AND EXISTS (
        SELECT FROM pg_depend d WHERE (d.classid, d.objid) = (o.class, o.oid) AND d.deptype IN ('a', 'i')),
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = o.oid AND o.kind = 'TABLE'),
    ARRAY(
        SELECT ARRAY[CASE e.grantee WHEN 0 THEN '' ELSE pg_get_userbyid(e.grantee)::text END,
            e.privilege_type, a.name, CASE WHEN e.is_grantable THEN 'WITH GRANT OPTION' ELSE '' END]
        FROM (
            SELECT '', COALESCE(o.acl, acldefault(o.letter::"char", o.owner))
            UNION ALL SELECT attname::text, attacl FROM pg_attribute
            WHERE attrelid = o.oid AND o.kind = 'TABLE' AND NOT attisdropped
        ) AS a (name, acl), aclexplode(NULLIF(a.acl, '{}')) e),
    o.name
FROM objects o LEFT JOIN pg_namespace n ON n.oid = o.namespace
WHERE COALESCE(n.nspname, '') !~ '^(pg_|information_schema$)'
    AND NOT EXISTS (
        SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.objsubid) = (o.class, o.oid, 0)
        AND (d.deptype = 'e' OR d.deptype = 'i' AND o.kind <> 'SEQUENCE'))
    AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = (n.tableoid, n.oid, 'e'))
"""
ROLES = """
SELECT rolname::text, pg_has_role(oid, 'USAGE'), rolsuper OR rolname = current_user, oid IN (
    SELECT grantee FROM pg_database, aclexplode(COALESCE(datacl, acldefault('d', datdba)))
    WHERE datname = current_database() AND privilege_type = 'CREATE')
FROM pg_roles
"""
ALTER = "To choose another owner, use ALTER ... OWNER TO in the target. Later refreshes keep it."
GRANT = "Grant what the application needs in the target. Later refreshes keep that."
JOIN = (
    "To avoid that, undo this refresh, and repeat it as a member of that role or as a PostgreSQL superuser."
)


class Role(NamedTuple):
    is_ours: bool
    is_admin: bool  # a superuser or pgbr's role
    may_create: bool  # by a direct grant on the target database


class Grant(NamedTuple):
    """A privilege. `role` is "" for PUBLIC, and `column` is "" for the whole object."""

    role: str
    privilege: str
    column: str = ""
    option: str = ""

    def clause(self, label: str, preposition: str) -> str:
        column = f" ({quote_identifier(self.column)})" if self.column else ""
        role = quote_identifier(self.role) if self.role else "PUBLIC"
        return f"{self.privilege}{column} ON {label} {preposition} {role}"


@dataclass(frozen=True)
class OwnedObject:
    """An object with its owner and privileges. `is_ours` means that pgbr's role has its owner's rights."""

    kind: str
    oid: int
    schema: str
    owner: str
    is_ours: bool
    follows_table: bool
    columns: list[str]
    grants: frozenset[Grant]
    key: ObjectKey


class TargetAccess:
    """The owners and privileges in the database of `session`, which `owner` owns.

    All sessions must have an empty search_path.
    """

    def __init__(self, session: Session, owner: str, toc: Toc, notes: Notes) -> None:
        self._owner, self._notes = owner, notes
        self._objects = _read_objects(session)
        self._defaults = default_privileges.read_default_privileges(session, any_creator=True)
        self._done: set[tuple[str, int]] = set()
        self._source_owners, self._source_grantees = source_owners(toc), source_grantees(toc)
        self.roles = {name: Role(*facts) for name, *facts in session.execute(ROLES)}
        self.counterparts = self.infer_counterparts()

    def infer_counterparts(self) -> dict[str, str]:
        """Map the source's owners to the target's ordinary roles, by the objects that both sides have."""
        ordinary = {name for name, role in self.roles.items() if not role.is_admin}
        candidates = self._candidates_by_objects(ordinary)
        if not candidates:  # An empty target shows only who may fill it.
            candidates = self._candidates_by_create_privilege(ordinary)
        return {source: role for source, role in choose(candidates).items() if role in ordinary}

    def _candidates_by_objects(self, ordinary: set[str]) -> dict[str, set[str]]:
        """Map each of the source's owners to the roles that control its objects in the target."""
        candidates: dict[str, set[str]] = defaultdict(set)
        for one in self._objects.values():
            source = self._source_owners.get(one.key)
            if not source or one.key == ("SCHEMA", "public", "public"):
                continue
            if one.owner in ordinary or one.owner == source:
                candidates[source].add(one.owner)
            else:  # An administrator created it. TRIGGER is the mark of GRANT ALL.
                granted_all = {grant.role for grant in one.grants if grant.privilege == "TRIGGER"}
                candidates[source] |= ordinary & granted_all
        return candidates

    def _candidates_by_create_privilege(self, ordinary: set[str]) -> dict[str, set[str]]:
        """Map each owner of the source's tables to roles that have CREATE on the target database."""
        creators = {name for name in ordinary if self.roles[name].may_create}
        owners = {owner for (kind, _, _), owner in self._source_owners.items() if kind == "TABLE"}
        if len(owners) == 1:
            return dict.fromkeys(owners, creators)
        return {owner: creators & {owner} for owner in owners}

    def grantees(self) -> set[str]:
        return {grant.role for one in self._objects.values() for grant in one.grants}

    def copy_defaults(self, session: Session) -> None:
        """Set the target's default privileges. The source's are not restored."""
        default_privileges.resume(session, self._defaults)

    def apply(self, session: Session) -> None:
        """Set the owner and privileges of each object that no earlier call has seen."""
        actual = {label: one for label, one in _read_objects(session).items() if one.is_ours}
        wanted = {label: self._wanted(label, one) for label, one in actual.items()}
        self._done |= {(one.kind, one.oid) for one in actual.values()}
        moved: dict[str, OwnedObject] = {}
        for label, one in wanted.items():
            if one.owner != actual[label].owner and not one.follows_table:
                moved[label] = one
        self._open_schemas(session, moved, actual, wanted)
        for label, one in moved.items():
            session.execute(f"ALTER {label} OWNER TO {quote_identifier(one.owner)}".encode())
        if moved:
            actual = _read_objects(session)
        for label, one in actual.items():
            if label not in wanted:
                continue
            statements = "; ".join(_changes(label, one, wanted[label].grants))
            if statements:
                session.execute(statements.encode(), prepare=False)

    def _open_schemas(
        self,
        session: Session,
        moved: dict[str, OwnedObject],
        actual: dict[str, OwnedObject],
        wanted: dict[str, OwnedObject],
    ) -> None:
        """Grant the new owners of the `moved` objects CREATE on their schemas, which a new owner needs.

        The last step of `apply` revokes that again. For a schema that the target lacks, USAGE is added to
        `wanted`.
        """
        schemas = {one.schema: label for label, one in actual.items() if one.kind == "SCHEMA"}
        new_owners = {(one.schema, one.owner) for one in moved.values() if one.schema in schemas}
        for schema, owner in new_owners:
            label = schemas[schema]
            session.execute(f"GRANT {Grant(owner, 'CREATE').clause(label, 'TO')}".encode())
            if label not in self._objects:  # Foreign keys are checked as the owner.
                wanted[label] = replace(wanted[label], grants=wanted[label].grants | {Grant(owner, "USAGE")})

    def _wanted(self, label: str, one: OwnedObject) -> OwnedObject:
        if (one.kind, one.oid) in self._done:
            return one
        old = self._objects.get(label)
        source = self._source_owners.get(one.key, "")
        intended = old.owner if old else self.counterparts.get(source, self._owner)
        owner = intended if self.roles[intended].is_ours else self._owner
        self._note_owner(label, source, intended, owner)
        if old is None:
            self._note_missing_grantees(label, one)
            grants = self._new_object_grants(one, intended)
        else:
            grants = self._kept_grants(one, old)
        return replace(one, owner=owner, grants=frozenset(grants))

    def _new_object_grants(self, one: OwnedObject, intended: str) -> set[Grant]:
        """Return the restored grants, with the owner's given to `intended`, and the target's defaults."""
        grants: set[Grant] = set()
        for grant in one.grants:
            if grant.role == one.owner:
                grants.add(grant._replace(role=intended))
            else:
                grants.add(grant)
        grants.update(self._default_grants(one))
        return grants

    def _kept_grants(self, one: OwnedObject, old: OwnedObject) -> set[Grant]:
        """Return the grants of the target's object `old` that apply to the restored object."""
        grants = {grant for grant in old.grants if grant.column in ("", *one.columns)}
        if (one.kind, old.owner) == ("SCHEMA", "pg_database_owner") and Grant("", "USAGE") not in grants:
            # Foreign keys are checked as the tables' owner, who owns the database only from the swap on.
            grants.add(Grant(self._owner, "USAGE"))
        return grants

    def _note_missing_grantees(self, label: str, one: OwnedObject) -> None:
        missing = self._source_grantees.get(one.key, set()) - self.roles.keys()
        if missing:
            title = f"These new objects lack their grants to {format_names(missing)}, which the server lacks"
            self._notes[title, GRANT].append(label)

    def _note_owner(self, label: str, source: str, intended: str, owner: str) -> None:
        if owner != intended:
            title = f'pgbr\'s role cannot assign objects to "{intended}", so these belong to "{owner}"'
            self._notes[title, JOIN].append(label)
        elif label in self._objects or source == owner:
            return
        elif not source:
            if label.startswith("LARGE OBJECT"):
                title = f'The source\'s large objects have several owners, so these belong to "{owner}"'
                self._notes[title, ALTER].append(label)
        elif source not in self.counterparts:
            title = f'No role clearly corresponds to the source\'s "{source}", so these belong to "{owner}"'
            self._notes[title, ALTER].append(label)
        elif owner != self._owner:
            title = f'The role "{owner}" corresponds to the source\'s "{source}", and owns these new objects'
            self._notes[title, ALTER].append(label)

    def _default_grants(self, one: OwnedObject) -> Iterator[Grant]:
        objects = "FUNCTIONS" if one.kind == "ROUTINE" else f"{one.kind}S"
        for default in self._defaults:
            if default.added and default.objects == objects and default.schema in ("", one.schema):
                option = "WITH GRANT OPTION" if default.grantable else ""
                yield from (Grant(default.grantee, name, "", option) for name in default.privileges)


def _read_objects(session: Session) -> dict[str, OwnedObject]:
    """Return the objects by their label in SQL, such as "TABLE public.orders"."""
    found = {}
    for row in session.execute(OBJECTS):
        kind, name, oid, schema, owner, ours, follows, columns, acl, tag = row
        grants, key = frozenset(map(Grant._make, acl)), object_key(kind, schema, tag)
        one = OwnedObject(kind, oid, schema, owner, ours, follows, columns, grants, key)
        found[f"{kind} {name}"] = one
    return found


def _changes(label: str, one: OwnedObject, wanted: frozenset[Grant]) -> Iterator[str]:
    extra = [grant for grant in one.grants - wanted if grant.role != one.owner]
    for grant in extra:
        yield f"REVOKE {grant.clause(label, 'FROM')} CASCADE"
    # Revoking a table's privilege also revokes it on the columns.
    needed = wanted if extra else wanted - one.grants
    for grant in sorted(needed):
        yield f"GRANT {grant.clause(label, 'TO')} {grant.option}"
