"""Drills restore owners and privileges with stand-in roles, and compare them with the source's."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

from jobs.drill import processor
from jobs.drill.enqueue import enqueue_drill
from jobs.drill.summary import describe_comparison
from jobs.models import BackupJob
from pgbr.postgres.fingerprint.model import DRILL_KINDS
from tests import servers
from tests.jobs.backup.conftest import Source
from tests.jobs.drill.conftest import Drills, as_superuser

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ROLES = """
CREATE ROLE shop_owner; CREATE ROLE shop_rw; CREATE ROLE lead; CREATE ROLE "Odd ""one"" to x";
CREATE ROLE web LOGIN IN ROLE shop_rw; CREATE ROLE pgbr_drill
"""
SHOP = """
DO $$ BEGIN
    EXECUTE format('ALTER DATABASE %I OWNER TO shop_owner', current_database());
    EXECUTE format('ALTER DATABASE %I SET app.tenant = x', current_database());
    EXECUTE format('ALTER ROLE web IN DATABASE %I SET work_mem = 8000', current_database());
    EXECUTE format('GRANT CONNECT ON DATABASE %I TO web', current_database());
END $$;
GRANT ALL ON SCHEMA public TO postgres, lead;
SET ROLE shop_owner;
CREATE SCHEMA app; GRANT USAGE ON SCHEMA app TO shop_rw, lead;
ALTER DEFAULT PRIVILEGES IN SCHEMA app GRANT ALL ON TABLES TO shop_rw;
ALTER DEFAULT PRIVILEGES GRANT USAGE ON SEQUENCES TO shop_rw;
CREATE TABLE app.orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text);
INSERT INTO app.orders (note) VALUES ('a'), ('b');
CREATE MATERIALIZED VIEW app.totals AS SELECT count(*) FROM app.orders;
CREATE FUNCTION app.total() RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE TYPE app.mood AS ENUM ('ok');
GRANT SELECT ON app.orders TO lead WITH GRANT OPTION;
GRANT UPDATE (note) ON app.orders TO "Odd ""one"" to x", pg_monitor;
REVOKE TRUNCATE ON app.orders FROM shop_owner;
SET ROLE lead; GRANT SELECT ON app.orders TO web; RESET ROLE;
CREATE TABLE app.audit (id serial PRIMARY KEY, item int REFERENCES app.orders);
INSERT INTO app.audit (item) VALUES (1);
ALTER TABLE app.audit ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON app.audit TO web USING (false);
CREATE TABLE app.ids (id int GENERATED ALWAYS AS IDENTITY); GRANT USAGE ON app.ids_id_seq TO web;
CREATE TABLE notes (n int); ALTER TABLE notes OWNER TO pgbr_drill;
CREATE TABLE shared (n int); ALTER TABLE shared OWNER TO pg_database_owner;
CREATE PUBLICATION changes FOR TABLE app.audit;
SELECT lo_from_bytea(7, 'x'); GRANT SELECT ON LARGE OBJECT 7 TO web;
"""
# Each statement changes the source after its dump was made, so the dump lacks it.
LOST = {
    "GRANT INSERT ON app.audit TO web": "grant app.audit to web: it is missing",
    "GRANT SELECT (n) ON notes TO web": "grant public.notes.n to web: it is missing",
    "ALTER FUNCTION app.total() OWNER TO lead": "owner app.total(): it differs",
    "REVOKE EXECUTE ON FUNCTION app.total() FROM PUBLIC": "grant app.total() to PUBLIC: it is missing",
    "REVOKE USAGE ON TYPE app.mood FROM PUBLIC": "privilege type app.mood to PUBLIC: it is missing",
    "REVOKE USAGE ON SCHEMA public FROM PUBLIC": "privilege schema public to PUBLIC: it is missing",
    "REVOKE DELETE ON app.orders FROM shop_owner": "privilege app.orders to shop_owner: it differs",
    "GRANT SELECT ON LARGE OBJECT 7 TO lead": "privilege large object 7 to lead: it is missing",
    "ALTER DEFAULT PRIVILEGES IN SCHEMA app GRANT SELECT ON TABLES TO web":
        "default privilege on tables of postgres in schema app to web: it is missing",
}  # fmt: skip
EVENT_TRIGGER = """
CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE EVENT TRIGGER watcher ON ddl_command_end EXECUTE FUNCTION watch();
"""
STAND_INS = """
SELECT rolname, rolcanlogin OR rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication OR rolbypassrls
FROM pg_roles WHERE pg_has_role(oid, 'MEMBER') AND rolname <> current_user
"""
MakeShop = Callable[..., Source]


@pytest.fixture(scope="module")
def make_shop() -> Iterator[MakeShop]:
    """Yield a function that creates the shop on a private server, because roles are server-wide."""
    started: dict[int, servers.TestServer] = {}
    made: list[Source] = []

    def make(statements: str = SHOP, major: int = 17) -> Source:
        if major not in started:
            started[major] = servers.private(major)
            with psycopg.connect(started[major].superuser_url()) as session:
                session.execute(ROLES)
        server, name = started[major], f"shop_{len(made)}"
        server.create_database(name)
        made.append(as_superuser(Source(server, name, ""), statements))
        return made[-1]

    yield make
    for server in started.values():
        servers.discard(server)


def take(drills: Drills, source: Source, **flags: Any) -> BackupJob:
    return drills.restores.backups.take(source.url, flags)


@pytest.mark.parametrize(
    ("major", "flags"),
    [
        (17, {}),
        (17, {"format": "plain", "clean": True, "if_exists": True, "create": True}),
        (17, {"schemas": ["app", "public"]}),
        (17, {"tables": ["app.orders"]}),
        (14, {"format": "directory", "exclude_tables": ["app.ids"]}),
    ],
    ids=["custom", "plain", "schemas", "table", "14"],
)
def test_drill_restores_and_compares_owners_and_privileges_without_gaps(
    drills: Drills, make_shop: MakeShop, major: int, flags: dict[str, Any]
) -> None:
    row = drills.take(take(drills, make_shop(major=major), **flags))
    assert (row.error, row.warnings, row.proof) == (None, [], "proven")
    assert "object definitions, owners and privileges" in describe_comparison(row)


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_drill_fails_on_privileges_missing_from_the_dump_despite_an_unrelated_gap(
    drills: Drills, make_shop: MakeShop, format: str
) -> None:
    source = make_shop(SHOP + EVENT_TRIGGER)
    backup = take(drills, source, format=format)
    drills.sign(backup, as_superuser(source, ";".join(LOST)))
    row = drills.take(backup)
    assert row.proof == "failed"
    assert [lost for lost in LOST.values() if lost not in str(row.error)] == []


def test_drill_role_joins_only_unprivileged_stand_in_roles_and_denials_are_gaps(
    drills: Drills, make_shop: MakeShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = make_shop(
        """CREATE TABLE t (id serial); ALTER TABLE t OWNER TO pg_read_server_files;
        CREATE TABLE u (n int); ALTER TABLE u OWNER TO web;
        CREATE MATERIALIZED VIEW v AS TABLE u;
        GRANT EXECUTE ON FUNCTION pg_read_file(text) TO web"""
    )
    backup = take(drills, source, format="plain")
    backup.manifest_dict["database"]["roles"] += ["pg_execute_server_program", "public", "", 7]
    backup.save(update_fields=["manifest"])
    seen, compare = {}, processor.compare_fingerprint

    def inspect(manifest: Any, lock: Any, name: str, *others: Any, **options: Any) -> Any:
        with lock.open_session(name) as session:
            seen.update(session.execute(STAND_INS).fetchall())
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                session.execute("SELECT pg_read_file('PG_VERSION')")
        return compare(manifest, lock, name, *others, **options)

    monkeypatch.setattr(processor, "compare_fingerprint", inspect)
    row = drills.take(backup)
    assert (row.error, row.proof) == (None, "partly")
    assert "pg_read_server_files" in str(row.warnings)
    assert "REFRESH MATERIALIZED VIEW public.v" in str(row.warnings)
    assert {"postgres", "web"} <= seen.keys()
    assert not any(seen.values())
    assert [name for name in seen if name.startswith("pg_")] == ["pg_database_owner"]


@pytest.mark.parametrize(
    ("flags", "compared"),
    [
        ({}, "definitions."),
        ({"no_privileges": True}, "owners."),
        ({"no_owner": True, "format": "plain"}, "definitions."),
    ],
    ids=["earlier release", "no privileges", "no owners"],
)
def test_drill_does_not_compare_owners_or_privileges_that_the_backup_omits(
    drills: Drills, make_shop: MakeShop, flags: dict[str, Any], compared: str
) -> None:
    backup = take(drills, make_shop(), **flags)
    if not flags:
        for kind in DRILL_KINDS:
            del backup.manifest_dict["fingerprint"]["kinds"][kind]
        backup.save(update_fields=["manifest"])
    row = drills.take(backup)
    assert (row.error, row.proof) == (None, "proven"), row.warnings
    assert f"{compared} They match" in describe_comparison(row)


def test_drill_on_a_users_server_creates_no_roles_there(drills: Drills, make_shop: MakeShop) -> None:
    restores, server = drills.restores, servers.get(17)
    backup = take(drills, make_shop(SHOP.replace("TO web USING", "USING")))
    at = restores.at(server, restores.name(), servers.SUPERUSER)
    row = restores.finish(enqueue_drill(backup, by=restores.backups.user, at=at))
    assert (row.error, row.proof) == (None, "proven"), row.warnings
    assert "owners" not in describe_comparison(row)
    with psycopg.connect(server.superuser_url()) as session:
        made = "SELECT FROM pg_roles WHERE rolname ~ '^(shop_rw|pgbr_drill|pgbr_stand_ins)'"
        assert session.execute(made).fetchall() == []


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_drill_fails_until_the_owner_of_a_materialized_view_may_read_its_table(
    drills: Drills, make_shop: MakeShop, format: str
) -> None:
    source = make_shop(
        """CREATE TABLE t (n int); CREATE MATERIALIZED VIEW v AS TABLE t;
        ALTER MATERIALIZED VIEW v OWNER TO lead"""
    )
    row = drills.take(take(drills, source, format=format))
    assert row.proof == "failed"
    assert 'public.v cannot be restored, because its owner "lead"' in str(row.error)
    (grant,) = re.findall(r"GRANT .*?;", str(row.error))
    as_superuser(source, grant)
    assert drills.take(take(drills, source, format=format)).error is None


def test_drill_does_not_fail_for_a_view_whose_owner_reads_through_a_group(
    drills: Drills, make_shop: MakeShop
) -> None:
    source = make_shop(
        """CREATE TABLE t (n int); GRANT SELECT ON t TO shop_rw; CREATE MATERIALIZED VIEW v AS TABLE t;
        ALTER MATERIALIZED VIEW v OWNER TO web; CREATE MATERIALIZED VIEW idle AS TABLE t WITH NO DATA;
        ALTER MATERIALIZED VIEW idle OWNER TO lead"""
    )
    assert drills.take(take(drills, source)).error is None
