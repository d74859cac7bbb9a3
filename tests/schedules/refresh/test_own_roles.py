"""Refreshes of a target that has its own roles, policies, publications and settings."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from jobs.history.rerun import rerun_job
from jobs.models import RestoreJob
from jobs.undo import operations
from schedules import services
from schedules.spec import Plan
from tests import servers
from tests.jobs.restore.conftest import Restores, completed, stray
from tests.schedules.conftest import RARELY
from tests.schedules.refresh.conftest import Site, query

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ROLES = 'prod, "Prod, TO ""x""", "Stg App"'
PRODUCTION = """
SET ROLE prod;
CREATE TABLE notes AS SELECT generate_series(1, 4) AS id;
CREATE SCHEMA crm;
CREATE TABLE crm.leads (id serial, n int GENERATED ALWAYS AS IDENTITY);
CREATE FUNCTION who(a text, b crm.leads[]) RETURNS name SECURITY DEFINER RETURN current_user;
SELECT lo_from_bytea(4711, 'picture');
"""
OWN_TABLE = 'CREATE TABLE notes (id int); ALTER TABLE notes OWNER TO "Stg App";'
WHO = "SELECT who('', NULL)"
IDS = "SELECT array_agg(id ORDER BY id) FROM notes"


@pytest.fixture(
    scope="module",
    params=[17, *(pytest.param(major, marks=pytest.mark.exhaustive) for major in (14, 18, 19))],
)
def server(request: pytest.FixtureRequest) -> Iterator[servers.TestServer]:
    made = servers.private(request.param)
    yield made
    servers.discard(made)


@pytest.fixture
def site(server: servers.TestServer, restores: Restores, settings) -> Iterator[Site]:
    """A superuser owns the empty staging database and refreshes it."""
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(server.cluster.tools.bin)]
    roles = """CREATE ROLE prod; CREATE ROLE "Prod, TO ""x""\"; CREATE ROLE "Stg App" LOGIN PASSWORD 'pw'"""
    query(server.superuser_url(), roles)
    server.create_database("shop", "prod")
    server.create_database("staging", servers.SUPERUSER)
    query(server.superuser_url("shop"), PRODUCTION)
    source = restores.backups.register(server.superuser_url("shop"), "shop")
    target = restores.backups.register(server.superuser_url("staging"), "staging")
    plan = Plan("nightly", RARELY, refresh_target=target)
    made = Site(server, restores, services.create(source, plan, by=source.user))
    yield made
    for name in ("shop", "staging", *made.extra_databases()):
        server.drop_database(name)
    query(server.superuser_url(), f"DROP ROLE IF EXISTS {ROLES}, hidden")


def as_application(site: Site, text: str) -> list[Any]:
    url = site.server.url("staging")
    return query(psycopg.conninfo.make_conninfo(url, user="Stg App", password="pw"), text)


def accept_stopped(site: Site, stopped: RestoreJob, risk: str) -> RestoreJob:
    """Return the re-run of a refresh that `risk` has stopped, and that must hold no database."""
    assert f"--accept {risk}" in (stopped.error or "")
    assert stray(site.server) == set()
    names = [found.name for found in stopped.found_risks]
    job_id = rerun_job(stopped.pk, by=stopped.user, confirmed=True, accept=names)
    return completed(site.restores.finish(job_id))


def warning(job: RestoreJob, words: str) -> str:
    found = [text for text in completed(job).warnings if words in text]
    assert len(found) == 1, job.warnings
    return str(found[0])


def drop_superuser(site: Site) -> None:
    site.sql("ALTER DATABASE staging OWNER TO app")
    site.edit(refresh_target=site.register("staging", servers.RESTORER))


@pytest.mark.parametrize(
    "staging",
    [
        OWN_TABLE,
        'CREATE TABLE notes (id int); GRANT ALL ON notes TO "Stg App"',
        'GRANT ALL ON DATABASE staging TO "Stg App"',
    ],
    ids=["owner", "grantee", "empty"],
)
def test_new_objects_belong_to_the_targets_application(site: Site, staging: str) -> None:
    site.sql(staging)
    site.edit(flags={"quote_all_identifiers": staging == OWN_TABLE})
    job = completed(site.refresh())
    as_application(site, "INSERT INTO crm.leads DEFAULT VALUES; ALTER TABLE crm.leads ADD x int")
    as_application(site, "DELETE FROM notes; SELECT lo_get(4711)")
    assert as_application(site, WHO) == [("Stg App",)]
    assert "crm.leads" in warning(job, '"Stg App" corresponds to the source\'s "prod"')


def test_an_ambiguous_owner_is_not_guessed_and_its_function_is_named(site: Site) -> None:
    site.sql("SET ROLE prod; CREATE TABLE other ()", "shop")
    site.sql(f"{OWN_TABLE} CREATE TABLE other (); ALTER TABLE other OWNER TO app")
    job = site.refresh()
    assert "crm.leads" in warning(job, "No role")
    assert "public.who(" in warning(job, 'run as "postgres" instead of "prod"')
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        as_application(site, "TABLE crm.leads")

    site.sql('ALTER ROUTINE who OWNER TO "Stg App"')
    assert "DEFINER" not in str(completed(site.refresh()).warnings)
    assert as_application(site, WHO) == [("Stg App",)]


def test_an_owner_that_cannot_be_assigned_keeps_its_privileges_and_is_named(site: Site) -> None:
    site.sql(OWN_TABLE)
    drop_superuser(site)
    job = accept_stopped(site, site.refresh(), "access-lost")
    as_application(site, "INSERT INTO crm.leads DEFAULT VALUES; DELETE FROM notes")
    assert "public.notes" in warning(job, 'cannot assign objects to "Stg App"')
    assert "public.who(" in warning(job, 'run as "app"')
    assert site.sql("SELECT pg_has_role('restorer', 'Stg App', 'MEMBER')") == [(False,)]

    operations.undo(job, by=job.user)
    site.sql('GRANT "Stg App" TO restorer')
    completed(site.refresh())
    as_application(site, "ALTER TABLE notes ADD x int; ALTER TABLE crm.leads ADD x int")


def test_foreign_keys_work_in_a_new_schema_of_another_owner(site: Site) -> None:
    tree = """CREATE SCHEMA extra; GRANT ALL ON SCHEMA extra TO prod; SET ROLE prod;
        CREATE TABLE extra.tree (id int PRIMARY KEY, parent int REFERENCES extra.tree)"""
    site.sql(tree, "shop")
    site.sql(OWN_TABLE)
    site.edit(refresh_sql="INSERT INTO extra.tree VALUES (1, 1)")
    completed(site.refresh())
    assert as_application(site, "TABLE extra.tree") == [(1, 1)]


def refresh_without_role(site: Site, risk: str = "") -> RestoreJob:
    job_id = site.enqueue()
    site.sql('ALTER ROLE "Prod, TO ""x""" RENAME TO hidden')
    job = site.restores.finish(job_id)
    job = accept_stopped(site, job, risk) if risk else completed(job)
    site.sql('ALTER ROLE hidden RENAME TO "Prod, TO ""x"""')
    return job


POLICIES = '''
ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
CREATE POLICY "read TO é" ON notes FOR SELECT TO "Prod, TO ""x""" USING (id % 9 < 4);
CREATE POLICY narrow ON notes AS RESTRICTIVE TO "Prod, TO ""x""" USING (id > 1);
CREATE POLICY everyone ON notes AS RESTRICTIVE USING (id <> 2);
COMMENT ON POLICY narrow ON notes IS 'kept';
'''
READER = 'CREATE TABLE notes (id int); GRANT SELECT ON notes TO "Stg App";'


@pytest.mark.parametrize("refresh", [Site.refresh, refresh_without_role])
def test_policies_get_the_targets_roles(site: Site, refresh: Any) -> None:
    site.sql(POLICIES, "shop")
    site.sql(f"""{READER} CREATE POLICY "read TO é" ON notes TO "Stg App" USING (true);
        CREATE POLICY local ON notes AS RESTRICTIVE USING (true)""")
    job = completed(refresh(site))
    assert as_application(site, IDS) == [([3],)]
    assert site.sql("SELECT obj_description(oid) FROM pg_policy WHERE polname = 'narrow'") == [("kept",)]
    assert "narrow" in warning(job, "apply to Stg App")
    assert "local ON public.notes" in warning(job, "are gone")


def test_policies_of_a_missing_role_open_nothing_and_are_named_until_they_are_created(site: Site) -> None:
    site.sql(POLICIES, "shop")
    site.sql(READER)
    text = warning(refresh_without_role(site, "access-lost"), "were not created")
    assert "narrow" in text
    assert "read TO é" in text
    assert as_application(site, IDS) == [(None,)]

    site.sql('CREATE POLICY "read TO é" ON notes TO "Stg App"')
    assert "were not created" not in str(refresh_without_role(site).warnings)
    assert as_application(site, IDS) == [([3],)]


def test_policies_for_an_unused_role_or_for_more_roles_than_in_the_source_are_named(site: Site) -> None:
    site.sql(POLICIES, "shop")
    site.sql(f'{READER} CREATE POLICY "read TO é" ON notes USING (false)')
    job = site.refresh()
    assert "read TO é" in warning(job, "apply to PUBLIC")
    assert "narrow" in warning(job, "had no privileges")


def test_the_target_keeps_its_publications_and_gets_none(site: Site) -> None:
    site.sql("CREATE PUBLICATION feed FOR ALL TABLES; COMMENT ON PUBLICATION feed IS 'x'", "shop")
    tables = "notes (id) WHERE (id % 2 = 0)" if site.server.major > 14 else "notes"
    schema = "FOR TABLES IN SCHEMA crm" if site.server.major > 14 else ""
    site.sql(f"""{OWN_TABLE} CREATE SCHEMA crm; CREATE TABLE crm.leads (id int, n int);
        CREATE PUBLICATION "Some" FOR TABLE {tables} WITH (publish = 'insert', publish_via_partition_root);
        ALTER PUBLICATION "Some" OWNER TO "Stg App";
        CREATE PUBLICATION whole FOR ALL TABLES; CREATE PUBLICATION crm {schema};
        CREATE PUBLICATION scripted""")
    site.sql("COMMENT ON PUBLICATION whole IS 'for the warehouse'")
    if site.server.major >= 19:
        site.sql("CREATE PUBLICATION most FOR ALL TABLES EXCEPT (TABLE crm.leads), ALL SEQUENCES")
    state = """SELECT to_jsonb(p) - 'oid', t::text, obj_description(p.oid, 'pg_publication')
        FROM pg_publication p LEFT JOIN pg_publication_tables t USING (pubname) ORDER BY 1, 2"""
    before = site.sql(state)
    site.sql("CREATE TABLE gone (); CREATE PUBLICATION lost FOR TABLE gone")
    site.edit(refresh_sql="UPDATE notes SET id = 0; CREATE PUBLICATION scripted")
    job = completed(site.refresh())
    assert site.sql(state) == before
    assert as_application(site, "SELECT has_database_privilege('staging', 'CREATE')") == [(False,)]
    (lost,) = [risk for risk in job.found_risks if risk.name == "publication-lost"]
    assert job.needs_attention
    site.sql("CREATE TABLE gone ();" + lost.message.partition("made by: ")[2])
    assert site.sql("SELECT tablename FROM pg_publication_tables WHERE pubname = 'lost'") == [("gone",)]

    site.edit(accept=[risk.name for risk in job.found_risks])
    accepted = completed(site.refresh())
    assert "publication-lost" in [risk.name for risk in accepted.found_risks]
    assert (accepted.unfinished, accepted.needs_attention) == (True, False)


def test_publication_keeps_its_text_whatever_the_targets_string_settings(site: Site) -> None:
    row_filter = r"WHERE (path <> 'C:\東京')" if site.server.major > 14 else ""
    site.sql("CREATE TABLE files (path text)", "shop")
    site.sql(rf"""CREATE TABLE files (path text); CREATE PUBLICATION few FOR TABLE files {row_filter};
        COMMENT ON PUBLICATION few IS '5 € \ day'; ALTER DATABASE staging SET client_encoding = LATIN1""")
    if site.server.major < 19:
        site.sql("ALTER DATABASE staging SET standard_conforming_strings = off")
    state = """SELECT t::text, obj_description(p.oid, 'pg_publication')
        FROM pg_publication p JOIN pg_publication_tables t USING (pubname)"""

    def read() -> list[Any]:
        url, options = site.server.superuser_url("staging"), "-c standard_conforming_strings=on"
        with psycopg.connect(url, client_encoding="UTF8", options=options) as session:
            return session.execute(state).fetchall()

    before = read()
    completed(site.refresh())
    assert read() == before != []


def test_a_missing_search_path_is_filled_in_and_other_differences_are_named(site: Site) -> None:
    site.sql(
        """ALTER DATABASE shop SET search_path = crm, "$user", public; CREATE EXTENSION citext;
        ALTER DATABASE shop SET app.stripe = 'sk_live'""",
        "shop",
    )
    drop_superuser(site)
    site.sql("CREATE EXTENSION citext; CREATE PUBLICATION own", role=servers.APP)
    site.edit(refresh_sql="INSERT INTO leads DEFAULT VALUES")
    job = completed(site.refresh())
    found = site.sql("SELECT id, current_setting('app.stripe', true) FROM leads", role=servers.APP)
    assert found == [(1, None)]
    assert "app.stripe" in warning(job, "not copied")
    assert "sk_live" not in f"{job.warnings} {job.log}"
    assert "citext" in warning(job, "extensions")
    site.sql("DROP PUBLICATION own", role=servers.APP)

    site.sql("ALTER DATABASE staging SET search_path = public, crm")
    completed(site.refresh())
    assert site.sql("SHOW search_path", role=servers.APP) == [("public, crm",)]


def test_a_roles_search_path_goes_to_its_counterpart_unless_that_has_one(site: Site) -> None:
    site.sql(f"""{OWN_TABLE} ALTER ROLE prod IN DATABASE shop SET search_path = crm;
        ALTER ROLE "Stg App" SET search_path = public""")
    completed(site.refresh())
    assert as_application(site, "SHOW search_path") == [("public",)]
    site.sql('ALTER ROLE "Stg App" RESET search_path')
    completed(site.refresh())
    assert as_application(site, "SHOW search_path") == [("crm",)]
