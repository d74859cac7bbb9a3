"""Recognize what a backup of selected objects needs from the rest of its database."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from jobs.drill.failures import missing_object, names_in
from pgbr.postgres.client.connection.session import Session, decode_name, read_only_transaction
from pgbr.postgres.client.server_errors import facts_of
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.fingerprint import Fingerprint

INVALID_SCHEMA, UNDEFINED_COLUMN = "3F000", "42703"
NAMED_KINDS = ("table", "view", "materialized view", "sequence", "index", "function", "type")
FIRST_RESTORED_OID = "(SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())"
# The extensions whose members are used by restored objects, which are those newer than their database.
USED_EXTENSIONS = f"""
SELECT DISTINCT e.extname::text FROM pg_catalog.pg_extension e
JOIN pg_catalog.pg_depend m ON m.refclassid = e.tableoid AND m.refobjid = e.oid AND m.deptype = 'e'
JOIN pg_catalog.pg_depend d ON d.refclassid = m.classid AND d.refobjid = m.objid
WHERE d.objid > {FIRST_RESTORED_OID}
"""  # noqa: S608


def is_selective(flags: DumpFlags) -> bool:
    """Return whether a dump with these options can lack the definitions of some objects."""
    included = flags.schemas or flags.tables or flags.extensions
    return bool(included or flags.exclude_schemas or flags.exclude_tables or flags.exclude_extensions)


@dataclass(frozen=True)
class RequiredObjects:
    """The names of the schemas and other objects that a backup of selected objects must contain."""

    schemas: frozenset[str]
    objects: frozenset[str]

    @classmethod
    def from_fingerprint(cls, recorded: Fingerprint | None) -> RequiredObjects:
        kinds = recorded.kinds if recorded else {}
        names = (name for kind in NAMED_KINDS if kind in kinds for name in kinds[kind].named)
        schemas = kinds["schema"].named if "schema" in kinds else {}
        return cls(frozenset(schemas), frozenset(form for name in names for form in _forms(name)))

    def lacks(self, error: str) -> bool:
        """Return whether a statement failed for want of an object that was not selected."""
        missing, sqlstate = missing_object(error), facts_of(error).sqlstate
        if not missing or sqlstate == UNDEFINED_COLUMN or missing.startswith("column "):
            return False
        is_schema = sqlstate == INVALID_SCHEMA or missing.startswith("schema ")
        return (self.schemas if is_schema else self.objects).isdisjoint(names_in(missing))


def _forms(name: str) -> Iterator[str]:
    """Yield a name as errors have it: without arguments, and with or without its schema."""
    qualified = name.partition("(")[0].replace('"', "")
    yield from (qualified, qualified.partition(".")[2])


def describe_used_extensions(session: Session, outside: Collection[str]) -> list[str]:
    """Return a gap for each extension in `outside` that the objects in the session's database use."""
    with read_only_transaction(session):
        used = {decode_name(name) for (name,) in session.execute(USED_EXTENSIONS)}
    return [
        f"The backup needs the extension {name} but does not contain it, so the drill created it first. The "
        "target of a restore must already have it"
        for name in sorted(used.intersection(outside))
    ]
