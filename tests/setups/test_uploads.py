"""Every set-up, restored from an upload of pg_dump's plain output, with and without owners."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.setups.limits import Limit
from tests.setups.operations import Commands, Unfinished
from tests.setups.row import Operation, Setup
from tests.setups.table import ACCESS, EXTENSIONS, SCHEMAS
from tests.setups.uploads import Edit, UploadedScript

pytestmark = pytest.mark.slow

EDITS = {
    "odoo": Edit(
        "ALTER FUNCTION public.unaccent(text) IMMUTABLE;",
        "^CREATE INDEX",
        r"ALTER FUNCTION public.unaccent(text) IMMUTABLE; \g<0>",
    ),
    "lookup_check": Edit(
        "remove it from the file and add it after the restore",
        r",\n +CONSTRAINT known_habitat .*",
        "",
        "ALTER TABLE sightings ADD CONSTRAINT known_habitat CHECK (is_term(habitat, 'habitat'))",
    ),
    "search_path": Edit(
        "add that line to the file",
        "^REFRESH",
        r"ALTER FUNCTION public.citation_counts SET search_path = public; \g<0>",
        "ALTER FUNCTION citation_counts RESET search_path",
    ),
}
# The differences that remain because the file does not record something, by the start of a case's id.
LIMITS = {
    "helpdesk-without_owners": Limit.ASSIGNED_DATABASE,
    "postgrest-without_owners": Limit.SUPERUSER_OWNER,
    "large_objects-without_owners": Limit.ONE_OWNER,
    "timescaledb-with_owners-new_database": Limit.UNKNOWN_DATABASE_OWNER,
    "timescaledb-without_owners": Limit.DATABASE_OWNER,
    "odoo-with_owners-new_database": Limit.DEFAULT_LOCALE,
    "odoo-without_owners-new_database": Limit.DEFAULT_LOCALE,
}
APPLICATION = """
    SELECT COALESCE(NULLIF(relowner, 'postgres'::regrole), datdba)::regrole::text FROM pg_class, pg_database
    WHERE pg_class.oid = %s::regclass AND datname = current_database()
"""


def cases() -> Iterator[object]:
    for setup in (*ACCESS, *SCHEMAS, *EXTENSIONS):
        operations = [Operation.REPLACE]
        if setup.provider:
            operations = [Operation.SECOND_SERVER]
        elif Operation.NEW in setup.operations:
            operations += [Operation.PREPARED, Operation.NEW]
        for operation in operations:
            for owners in ("with_owners", "without_owners"):
                yield pytest.param(setup, owners, operation, id=f"{setup}-{owners}-{operation.value}")


@pytest.mark.parametrize(("setup", "owners", "operation"), list(cases()))
def test_application_works_after_the_restore_of_a_script(
    setup: Setup, owners: str, operation: Operation, commands: Commands, tmp_path: Path
) -> None:
    file = tmp_path / "live.sql"
    options = ["--schema", setup.schema] if setup.schema else []
    if owners == "without_owners":
        options.append("--no-owner")
    with setup.source() as source:
        source.run("pg_dump", "--file", str(file), *options)
        script = UploadedScript(setup, source, commands, file, EDITS.get(setup.name))
        role = []
        if owners == "without_owners" and operation is Operation.NEW:  # Only the user knows the role.
            with source.connect() as session:
                role = ["--role", str(session.execute(APPLICATION, [setup.tables[0]]).fetchall()[0][0])]
        if setup.name == "locale" and operation is Operation.NEW:
            with pytest.raises(Unfinished, match="type money"):
                script.new_database(*role)
            assert "does not record the lc_monetary" in str(script.said)
            return
        faults = getattr(script, operation.value)(*role)
    for start, limit in LIMITS.items():
        if f"{setup}-{owners}-{operation.value}".startswith(start):
            faults = limit.other_faults(faults, script.said)
    assert not faults, "\n".join([*faults, *script.said])
