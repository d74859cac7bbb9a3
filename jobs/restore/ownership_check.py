"""Pre-flight checks of whether the application will own the restored tables and their database.

They read all of a script, so they run only when a restore is requested, and not again in the worker.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property

from jobs.restore.prepare import RestoreSpec
from jobs.runtime.finding import Finding
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_only_transaction
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.postgres.dumpfiles.inventory import Inventory
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.hints import PLAIN_NAME
from pgbr.postgres.restore.superuser import list_labels
from pgbr.util.text import format_names, quote_identifier

# The role with the most tables comes first. An extension's tables belong to whoever installed it.
TABLE_OWNERS = f"""
SELECT {name_bytes("pg_catalog.pg_get_userbyid(relowner)")} FROM pg_catalog.pg_class c
WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND oid >= 16384 AND {is_not_undo("relname")}
AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
GROUP BY relowner ORDER BY count(*) DESC, 1
"""  # noqa: S608
LARGE_OBJECT_OWNERS = f"""
SELECT {name_bytes("rolname")} FROM pg_catalog.pg_roles
WHERE oid IN (SELECT lomowner FROM pg_catalog.pg_largeobject_metadata) ORDER BY 1
"""  # noqa: S608
# Many installation guides leave the database to a superuser, and grant it to the application.
DATABASE_GRANTEES = f"""
SELECT {name_bytes("rolname")}
FROM pg_catalog.pg_database, pg_catalog.aclexplode(datacl), pg_catalog.pg_roles r
WHERE datname = pg_catalog.current_database() AND privilege_type = 'CREATE' AND r.oid = grantee ORDER BY 1
"""  # noqa: S608
TABLE_GRANTEES = f"""
SELECT DISTINCT {name_bytes("rolname")}
FROM pg_catalog.pg_class c, pg_catalog.aclexplode(relacl), pg_catalog.pg_roles r
WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND r.oid = grantee AND grantee <> relowner AND NOT rolsuper
AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
"""  # noqa: S608
TRUSTED_EXTENSIONS = f"""
SELECT {name_bytes("name")} FROM pg_catalog.pg_available_extensions
JOIN pg_catalog.pg_available_extension_versions USING (name) WHERE version = default_version AND trusted
"""  # noqa: S608
# The roles that have the privileges of the given one.
HEIRS = f"""
SELECT {name_bytes("rolname")} FROM pg_catalog.pg_roles WHERE pg_catalog.pg_has_role(oid, %s::name, 'USAGE')
"""  # noqa: S608


@dataclass
class OwnershipCheck:
    """The inputs of the checks. `session` is in the target if that exists, and `source` reads the dump."""

    spec: RestoreSpec
    facts: TargetFacts
    session: Session
    source: Callable[[], Inventory]

    def findings(self) -> Iterator[Finding]:
        flags = self.spec.flags
        if self.spec.mode == "replace" and self.facts.exists:
            yield from self._check_grants()
        if flags.role or not flags.restores_definitions:
            return
        if self._application and (not flags.wants_owners or self._is_script_without_owners):
            yield self._lost_tables()
        elif flags.wants_owners and self.spec.is_uploaded_script and self.spec.mode in ("new", "empty"):
            yield from self._check_database_owner()

    def suggested_role(self) -> str:
        """Return the application's role if a script has no owners and that role can run all of it, or ""."""
        role = self._application
        if self.spec.mode not in ("empty", "replace") or not self.spec.contents.client_version:
            return ""
        if role != self.facts.owner or role not in self.facts.assumable or set(self._owners) - {role}:
            return ""
        if not self._is_script_without_owners:
            return ""
        script = self.source()
        if script.rows.keys() - script.tables:  # It fills an extension's tables, which a superuser owns.
            return ""
        return role if script.complete and script.unprivileged and not self._reserved_objects() else ""

    @cached_property
    def _owners(self) -> list[str]:
        return [*self._names(TABLE_OWNERS), *self._names(LARGE_OBJECT_OWNERS)]

    @cached_property
    def _application(self) -> str:
        """The role that uses the target, unless it has the connecting role's privileges."""
        if self.spec.mode == "new" or not self.facts.exists:
            return ""
        heirs = self._names(HEIRS, self.facts.user)
        owners = [*self._owners, self.facts.owner, *self._names(DATABASE_GRANTEES)]
        return next((role for role in owners if role not in heirs), "")

    @property
    def _is_script_without_owners(self) -> bool:
        return self.spec.contents.toc is None and bool(self.source().tables) and not self.source().owners

    def _lost_tables(self) -> Finding:
        role = self._application
        option = f"`--role {role}`" if PLAIN_NAME.fullmatch(role) else "`--role` with that name"
        remedy = f'To make "{role}" their owner, use {option}.'
        if role not in self._names(HEIRS, self.facts.owner):
            remedy += f" To let it create them, first run: {self._assign_database(role)}"
        if self.spec.contents.toc is None and (reserved := self._reserved_objects()):
            remedy += (
                f" That role cannot create {list_labels(reserved)}. In the file, put the statements about "
                f"such objects between RESET ROLE; and SET ROLE {quote_identifier(role)};"
            )
        if others := set(self._owners) - {role, self.facts.user}:
            remedy += f" Only a restore with owners keeps the access of {format_names(others)}."
        return Finding(
            "warn",
            f'The restored tables will belong to "{self.facts.user}" instead of "{role}"',
            f'The restore assigns no owners, so "{role}" gets "permission denied" without further grants.',
            remedy,
        )

    def _check_grants(self) -> Iterator[Finding]:
        """Warn of a dump that was made with pg_dump -x."""
        toc = self.spec.contents.toc
        if toc is None:
            lacks_grants = self.source().complete and not self.source().has_grants
        else:
            lacks_grants = not any(entry.kind == "ACL" for entry in toc.entries)
        if not lacks_grants or self.spec.database:
            return
        if roles := set(self._names(TABLE_GRANTEES)) - {self.spec.flags.role or self.facts.user}:
            yield Finding(
                "warn",
                f"The file has no grants, so these roles lose their access: {format_names(roles)}",
                "The grants and default privileges of the replaced database are not kept.",
                "Make the dump without -x, or run the GRANT statements that the job prints. It prints none "
                "with `--no-privileges`.",
            )

    def _reserved_objects(self) -> list[str]:
        """Return the labels of the script's objects that the application cannot create or comment on."""
        script = self.source()
        allowed = set(self._names(TRUSTED_EXTENSIONS))
        if self.spec.mode != "replace":
            allowed -= self.facts.installed
        extensions = [f"extension {name}" for name in sorted(script.extensions - allowed)]
        return [*extensions, *script.superuser_objects]

    def _check_database_owner(self) -> Iterator[Finding]:
        script = self.source()
        owner = self.facts.owner or self.facts.user
        if script.assigns_database or not script.owners:
            return
        ((role, _),) = script.owners.most_common(1)
        if role in self.facts.roles - script.public_creators and role not in self._names(HEIRS, owner):
            yield Finding(
                "warn",
                f'The file gives its tables to "{role}", but the database will belong to "{owner}"',
                f'Without further grants, "{role}" cannot create schemas, or tables in the schema public '
                "since PostgreSQL 15. The application's next schema change may then fail.",
                f"To give it the database, run after the restore: {self._assign_database(role)}",
            )

    def _assign_database(self, role: str) -> str:
        return f"ALTER DATABASE {quote_identifier(self.facts.name)} OWNER TO {quote_identifier(role)};"

    def _names(self, query: str, *values: str) -> list[str]:
        with read_only_transaction(self.session):
            return [decode_name(name) for (name,) in self.session.execute(query.encode(), values or None)]
