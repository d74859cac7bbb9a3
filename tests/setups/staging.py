"""Staging databases for the set-ups."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from tests.servers import PASSWORDS, SUPERUSER
from tests.setups.judges import Place

ROLES = "SELECT rolname FROM pg_roles WHERE rolname !~ '^pg_' AND rolname <> ALL (%s)"
OWNER = "SELECT datdba::regrole::text FROM pg_database WHERE datname = current_database()"


def rename_database(place: Place, name: str) -> Place:
    """Rename a database, even if a background worker is connected to it."""
    other = Place(place.server, "template1")
    other.execute(f"ALTER DATABASE {place.name} ALLOW_CONNECTIONS false")
    other.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{place.name}'")
    other.execute(f"ALTER DATABASE {place.name} RENAME TO {name}")
    other.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")
    return Place(place.server, name)


def copy_database_grants(source: Place, staging: Place) -> None:
    """Let the same roles use a new database, as its administrator would."""
    for statement in _definitions(source, staging):
        if re.match("(GRANT|REVOKE) .* ON DATABASE ", statement):
            staging.execute(statement)


def add_omitted_objects(source: Place, staging: Place, warnings: Iterable[str]) -> None:
    """Add the settings that a warning lists as not copied, and the publications, which are never copied."""
    omitted = " ".join(text for text in warnings if "were not copied" in text)
    for statement in _definitions(source, staging):
        setting = re.match(r'ALTER .*DATABASE \w+ SET "?([\w.]+)', statement)
        if setting and setting[1].lower() in omitted.lower():
            staging.execute(statement)
        elif re.match(r"\w+ PUBLICATION ", statement):
            staging.execute(statement)  # This fails if the refresh has copied it.


def _definitions(source: Place, staging: Place) -> list[str]:
    dump = source.run("pg_dump", "--schema-only", "--create")
    return dump.replace(f"DATABASE {source.name} ", f"DATABASE {staging.name} ").splitlines()


def refreshing_role(staging: Place) -> str:
    """Return a role with only what the manual requires: CREATEDB and the rights of the database's owner."""
    with staging.connect() as session:
        ((owner,),) = session.execute(OWNER).fetchall()
    if owner == SUPERUSER:
        return SUPERUSER
    staging.execute(f"CREATE ROLE refresher LOGIN CREATEDB PASSWORD 'refresher' IN ROLE {owner}")
    return "refresher"


@contextmanager
def own_role_names(staging: Place, *, beside_production: bool) -> Iterator[None]:
    """Prefix the set-up's roles with "stg_". With `beside_production`, copies of them take the usual names.

    PostgreSQL refers to roles by OID. Once staging's roles have their names back, the source's judge
    therefore applies unchanged, and anything given to production's roles shows with the prefix "prod_".
    """
    with staging.connect() as session:
        roles = [str(name) for (name,) in session.execute(ROLES, [list(PASSWORDS)])]
    command = [staging.programs / "pg_dumpall", "--roles-only", "--dbname", staging.server.superuser_url()]
    definitions = subprocess.check_output(command, text=True, timeout=120).splitlines()
    _rename_roles(staging, roles, "", "stg_")
    if beside_production:
        existing = tuple(f"CREATE ROLE {name};" for name in PASSWORDS)
        staging.execute("\n".join(line for line in definitions if not line.startswith(("\\", *existing))))
    yield
    if beside_production:
        _rename_roles(staging, roles, "", "prod_")
    _rename_roles(staging, roles, "stg_", "")


def _rename_roles(place: Place, roles: Iterable[str], old_prefix: str, new_prefix: str) -> None:
    place.execute("".join(f"ALTER ROLE {old_prefix}{name} RENAME TO {new_prefix}{name};" for name in roles))
