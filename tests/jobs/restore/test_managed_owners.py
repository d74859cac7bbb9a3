"""Owners under the managed preset, restored by a role that only has CREATEDB and CREATEROLE."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass

import psycopg
import pytest

from jobs.models import MigrationJob
from jobs.requests.build import read_choices
from tests import servers
from tests.jobs.restore.cli import Cli, Target, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import completed, number
from tests.jobs.restore.test_access_check import follow, named
from tests.workers import CHECKOUT

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]

MANAGED, CREATE = "--preset=managed", "--missing-roles=create"
RELEASED_PRESET = dict.fromkeys(
    ("no_owner", "skip_unavailable_grants", "no_tablespaces", "no_extension_comments", "no_subscriptions",
     "no_security_labels", "skip_superuser_objects"), True,
)  # fmt: skip
ADMIN = "CREATE ROLE admin LOGIN CREATEDB CREATEROLE PASSWORD 'admin'"
WEB = "CREATE ROLE web LOGIN PASSWORD 'web'"
SHOP = """
    CREATE SCHEMA closed; GRANT USAGE ON SCHEMA closed TO web;
    CREATE TABLE closed.notes (); ALTER TABLE closed.notes OWNER TO web;
    CREATE TABLE "é; %s"" OWNER TO x" (); ALTER TABLE "é; %s"" OWNER TO x" OWNER TO "Odd ""One";
    CREATE TABLE provider ();
    SET ROLE web;
    CREATE SCHEMA own;
    CREATE TYPE own.mood AS ENUM ('fine');
    CREATE DOMAIN own.amount AS int;
    CREATE TABLE orders (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY);
    INSERT INTO orders DEFAULT VALUES;
    CREATE TABLE ledger (n int); REVOKE UPDATE, DELETE ON ledger FROM web; GRANT SELECT ON ledger TO app;
    CREATE VIEW own.latest AS TABLE orders;
    CREATE MATERIALIZED VIEW own.total AS SELECT count(*) FROM orders;
    CREATE FUNCTION own.who(n int DEFAULT 1) RETURNS name SECURITY DEFINER RETURN current_user;
    REVOKE ALL ON FUNCTION own.who FROM PUBLIC;
    ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO app;
    CREATE AGGREGATE own.total(int) (SFUNC = int4pl, STYPE = int);
    CREATE OPERATOR own.=== (FUNCTION = int4eq, LEFTARG = int, RIGHTARG = int);
    CREATE PROCEDURE own.run(INOUT "A b" varchar) LANGUAGE plpgsql AS 'BEGIN END';
    CREATE TEXT SEARCH CONFIGURATION own.words (COPY = simple);
    CREATE STATISTICS own.pairs ON id, n FROM orders;
    CREATE TABLE events (n int) PARTITION BY LIST (n); CREATE TABLE rest PARTITION OF events DEFAULT;
    SELECT lo_create(n) FROM generate_series(5000, 5002) n;
"""
WORK = "INSERT INTO orders DEFAULT VALUES; ALTER TABLE orders ADD note text"
OWNED = """
    SELECT array_agg(line ORDER BY line COLLATE "C") FROM (
        SELECT concat_ws(' ', refobjid::regrole, deptype, pg_describe_object(classid, objid, 0)) AS line
        FROM pg_shdepend JOIN pg_database d ON d.oid = dbid
        WHERE datname = current_database() AND refobjid::regrole::text NOT IN ('admin', 'pg_database_owner')
    ) lines
"""
OWNER = "SELECT tableowner FROM pg_tables WHERE tablename = 'orders'"


def run_as(login: str, place: Target, statements: str) -> None:
    with psycopg.connect(place.server.url(place.name, login, login), autocommit=True) as session:
        session.execute(statements.encode())


def value(place: Target, query: str):
    return number(place.server, place.name, query)


@dataclass
class Cloud:
    """Starts private servers that have a managed service's administrative role."""

    cli: Cli
    started: list[servers.TestServer]

    def start(self, major: int) -> servers.TestServer:
        self.started.append(server := servers.private(major))
        server.execute(ADMIN)
        return server

    def target(self, server: servers.TestServer, name: str = "shop") -> Target:
        return Target(server, name, self.cli.restores.backups.register(server.url(name, "admin", "admin")))

    def source(self, major: int = 17) -> Target:
        server = self.start(major)
        server.execute(f'{WEB}; CREATE ROLE "Odd ""One"')
        server.execute("CREATE DATABASE shop OWNER web")
        entry = self.cli.restores.backups.register(server.superuser_url("shop"), name="shop")
        source = Target(server, "shop", entry)
        source.execute(SHOP)
        return source


@pytest.fixture
def cloud(cli: Cli):
    made = Cloud(cli, [])
    yield made
    for server in made.started:
        servers.discard(server)


@pytest.mark.parametrize("major", [16, 14, 18])
def test_the_manuals_migration_steps_leave_a_working_application(cli, cloud, major):
    cloud.source(14)
    server = cloud.start(major)
    manual = (CHECKOUT / "docs/migrate.md").read_text().partition("\n## Writes")[0]
    steps = [shlex.split(line) for line in re.findall(r"\$ (?:echo .*\| )?pgbr (database .*)", manual)]
    assert [step[1] for step in steps] == ["add", "edit", *["migrate"] * 3, "switch-over"]
    assert "--preset managed" in manual
    url = server.url("postgres", "admin", "admin")
    job = ""
    for step in steps:
        # No worker is running, so the test runs each job instead of waiting for it.
        words = [job if word == "JOB_ID" else word for word in step]
        if step[1] == "migrate":
            words.append(MANAGED)
        said = cli.call(*words, "--user", cli.restores.backups.user.username, stdin=url)
        assert said.code == 0, said.out + said.err
        if step[1] == "migrate" and "--check" not in step:
            cli.restores.run("migration").join(120)
            job = str(completed(MigrationJob.objects.get(target_name=step[step.index("--as") + 1])).pk)

    for name in ("shop_try", "shop"):
        run_as("web", cloud.target(server, name), f"{WORK}; CREATE TABLE later (); CREATE SCHEMA more")
    cli.backup(cloud.target(server))


@pytest.mark.parametrize("kind", ["custom", "plain", "--jobs=2", "--jobs=1", "--staged", "directory"])
def test_created_roles_get_their_objects_and_no_more_privileges(cli, cloud, kind):
    source, target = cloud.source(), cloud.target(cloud.start(17))
    given, options = source, [MANAGED, CREATE]
    if kind.startswith("--"):
        options.append(kind)
    else:
        given = cli.backup(source, format=kind)

    check = cli.check(given, target, *options)
    cli.succeeds(given, target, *options)

    assert value(target, OWNED) == value(source, OWNED)
    run_as("web", target, f"{WORK}; CREATE SCHEMA more; REFRESH MATERIALIZED VIEW own.total")
    for statement in ("DELETE FROM ledger", "CREATE TABLE closed.more ()", "TABLE provider"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            run_as("web", target, statement)
    assert 'These owners are kept: Odd "One and web' in findings_text(check, "ok")
    assert 'The owner "postgres" is not kept' in findings_text(check, "warn")
    assert 'GRANT "postgres"' not in findings_text(check, "warn")


@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_a_missing_owner_is_a_warning(cli, cloud, kind):
    target = cloud.target(cloud.start(17))
    upload = cli.file(cli.backup(cloud.source(), format=kind))
    assert 'The owner "web" is not kept' in findings_text(cli.check(upload, target, MANAGED), "warn")
    assert 'The owner "web" is not kept' in " ".join(cli.succeeds(upload, target, MANAGED))
    assert value(target, OWNER) == "admin"
    assert value(target, "SELECT to_regrole('web') IS NULL")


@pytest.mark.parametrize(("major", "option"), [(14, ""), (17, "INHERIT FALSE"), (17, "SET FALSE")])
def test_an_existing_owner_is_not_joined_and_the_advice_keeps_it(cli, cloud, major, option):
    source, target = cloud.source(major), cloud.target(cloud.start(major))
    source.execute("CREATE ROLE worker LOGIN IN ROLE web; GRANT web TO admin")
    target.server.execute(WEB)
    if option:
        target.server.execute(f"GRANT web TO admin WITH {option}")
    backup = cli.backup(source)

    said = findings_text(cli.check(backup, target, MANAGED, CREATE), "warn")
    cli.succeeds(backup, target, MANAGED, CREATE)

    assert value(target, OWNER) == "admin"
    assert value(target, "SELECT pg_has_role('admin', 'web', 'MEMBER')") == bool(option)
    [statement] = re.findall(r'The owner "web" is not kept.* web, worker.* run: (.*;)', said)
    target.execute(statement)
    cli.succeeds(backup, target, MANAGED, "--mode=replace", "--accept=access-gained,access-lost")
    run_as("web", target, WORK)


@pytest.mark.parametrize(
    "options", ["--mode=replace", "--mode=existing --clean --schema=own", "--table=orders"]
)
def test_a_restore_on_the_same_server_keeps_the_owner(cli, cloud, options):
    source = cloud.source()
    source.execute("GRANT web TO admin")
    backup, target = cli.backup(source), cloud.target(source.server)
    if options == "--table=orders":
        source.execute("DROP TABLE orders CASCADE")
    cli.succeeds(backup, target, MANAGED, *options.split())
    run_as("web", target, f"{WORK}; SELECT own.who()")


def test_the_check_names_the_databases_owner_but_not_that_of_the_schema_public(cli):
    source = cli.target("", servers.get(14))
    source.execute("GRANT USAGE ON SCHEMA public TO app")
    check = cli.check(cli.backup(source), cli.target(None), MANAGED)
    assert "These owners are kept: app" in findings_text(check, "ok")
    assert "is not kept" not in findings_text(check, "warn")


def test_an_assignment_that_the_server_refuses_is_reported_with_its_statement(cli):
    script = b"CREATE PUBLICATION feed; ALTER PUBLICATION feed OWNER TO app;"
    target = cli.target(None)
    [warning] = (one for one in cli.succeeds(cli.file(script), target, MANAGED) if "ALTER PUBLICATION" in one)
    target.execute(warning.partition("such as: ")[2])
    assert value(target, "SELECT pubowner::regrole::text FROM pg_publication") == "app"


def test_a_script_keeps_owners_in_its_own_encoding_and_search_path(cli):
    script = """SET client_encoding = 'LATIN1'; CREATE SCHEMA s; ALTER SCHEMA s OWNER TO app;
        CREATE TABLE é (); SET search_path = s, pg_catalog; CREATE TABLE é (); ALTER TABLE é OWNER TO app;"""
    target = cli.target(None)
    cli.succeeds(cli.file(script.encode("latin1")), target, MANAGED)
    assert value(target, "SELECT array_agg(schemaname) FROM pg_tables WHERE tableowner = 'app'") == ["s"]


def test_an_unquoted_name_keeps_its_capitals_outside_ascii(cli):
    script = "CREATE SCHEMA Ärzte; CREATE TABLE Ärzte.visits (); ALTER TABLE Ärzte.visits OWNER TO app;"
    target = cli.target(None)
    cli.succeeds(cli.file(script.encode()), target, MANAGED)
    assert value(target, "SELECT array_agg(schemaname) FROM pg_tables WHERE tableowner = 'app'") == ["Ärzte"]


def test_numerous_large_objects_keep_their_owner(cli):
    server = servers.get(16)
    source, target = cli.target("", server), cli.target("", server)
    source.execute("SET ROLE app; SELECT lo_create(0) FROM generate_series(1, 1100)")
    cli.succeeds(cli.backup(source), target, MANAGED)
    assert (
        value(target, "SELECT count(*) FROM pg_largeobject_metadata WHERE lomowner = 'app'::regrole") == 1100
    )


@pytest.mark.parametrize("options", [{"no_owner": True}, {"role": "web"}, {"missing_roles": "skip"}])
def test_options_that_drop_owners_give_the_released_preset(options):
    assert read_choices(None, None, options, preset="managed").flags == RELEASED_PRESET | options


def test_a_job_queued_with_the_released_preset_drops_owners(cli):
    script, target = b"CREATE TABLE orders (); ALTER TABLE orders OWNER TO app;", cli.target(None)
    upload = cli.restores.upload(script, "shop.sql")
    completed(cli.restores.take(target.registration, upload, "new", target.name, RELEASED_PRESET))
    assert value(target, OWNER) == servers.RESTORER


def test_access_check_reports_owners_that_the_restore_failed_to_assign(cli, cloud, monkeypatch):
    monkeypatch.setattr("jobs.restore.owners.Owners.assign", lambda *_: [])
    source, target = cloud.source(), cloud.target(cloud.start(17))
    warnings = cli.succeeds(source, target, MANAGED, CREATE)
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        run_as("web", target, WORK)
    assert "web" in named(warnings, "lost")
    follow(target, warnings)
    run_as("web", target, WORK)
