"""The access check notices a refresh that fits the target's roles wrongly, and is quiet otherwise."""

import psycopg
import pytest

from jobs.restore.refresh.access import TargetAccess
from jobs.restore.refresh.policies import TargetPolicies
from jobs.undo.operations import undo
from tests.jobs.restore.conftest import completed
from tests.jobs.restore.test_access_check import named, reports, script_in
from tests.schedules.refresh.test_own_roles import (
    IDS,
    OWN_TABLE,
    accept_stopped,
    as_application,
    refresh_without_role,
    warning,
)
from tests.schedules.refresh.test_own_roles import server as server
from tests.schedules.refresh.test_own_roles import site as site

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

GRANTED_TABLE = 'CREATE TABLE notes (id int); GRANT ALL ON notes TO "Stg App";'
POLICY = "ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY mine ON notes TO {} USING (id < 3)"
NEW_LEAD = "INSERT INTO crm.leads DEFAULT VALUES"
with_each_staging = pytest.mark.parametrize("staging", [GRANTED_TABLE, OWN_TABLE], ids=["grantee", "owner"])


def follow_advice(site, job):
    assert named(job.warnings, "lost") == {"Stg App"}
    site.sql(script_in(warning(job, "lost access")))


@with_each_staging
def test_good_refresh_gets_no_report(site, staging):
    site.sql(f"ALTER ROLE prod LOGIN; {staging}")
    assert reports(completed(site.refresh()).warnings) == []


@with_each_staging
def test_new_table_that_the_application_cannot_use_is_reported(site, monkeypatch, staging):
    monkeypatch.setattr(TargetAccess, "infer_counterparts", lambda _: {})
    site.sql(f"ALTER ROLE prod LOGIN; {staging}")
    job = completed(site.refresh())
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        as_application(site, NEW_LEAD)
    follow_advice(site, job)
    as_application(site, NEW_LEAD)


def test_policy_that_names_the_sources_role_is_reported(site, monkeypatch):
    monkeypatch.setattr(TargetPolicies, "choose_roles", lambda _self, policy: policy.roles)
    site.sql(POLICY.format("prod"), "shop")
    site.sql(GRANTED_TABLE + POLICY.format('"Stg App"'))
    job = accept_stopped(site, site.refresh(), "access-lost")
    assert as_application(site, IDS) == [(None,)]
    follow_advice(site, job)
    assert as_application(site, IDS) == [([1, 2],)]


@pytest.mark.parametrize("production", [POLICY.format("prod").replace("< 3", "< 5"), "SELECT 1"])
def test_policy_that_a_refresh_widens_or_drops_is_reported_and_can_be_kept(site, production):
    site.sql(production, "shop")
    site.sql(GRANTED_TABLE + POLICY.format('"Stg App"'))
    found = reports(accept_stopped(site, site.refresh(), "access-gained").warnings)
    assert as_application(site, IDS) == [([1, 2, 3, 4],)]
    (about_policy,) = (report for report in found if "mine ON public.notes" in report)
    for report in found:
        site.sql(script_in(report))
        assert as_application(site, IDS) == [([1, 2],)]

    site.edit(refresh_sql=script_in(about_policy))
    assert reports(completed(site.refresh()).warnings) == []
    assert as_application(site, IDS) == [([1, 2],)]


def test_refresh_stops_only_for_access_that_the_previous_one_did_not_take(site):
    grant = 'GRANT SELECT ON notes TO "Stg App"'
    site.sql(GRANTED_TABLE.replace("ALL", "SELECT"))
    site.edit(refresh_sql='REVOKE SELECT ON notes FROM "Stg App"')
    accept_stopped(site, site.refresh(), "access-lost")

    site.sql(grant)
    assert completed(site.refresh()).risks is None
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        as_application(site, IDS)

    site.edit(refresh_sql=grant)
    assert "--accept access-gained" in site.refresh().error
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        as_application(site, IDS)


def test_new_function_that_the_application_cannot_call_is_reported(site):
    role = '"Prod, TO ""x"""'
    site.sql(
        f"""GRANT SELECT ON notes TO {role}; SET ROLE prod; CREATE FUNCTION total(n int) RETURNS int RETURN n;
        REVOKE ALL ON FUNCTION total FROM PUBLIC; GRANT EXECUTE ON FUNCTION total TO {role}""",
        "shop",
    )
    site.sql("CREATE TABLE notes (id int); ALTER TABLE notes OWNER TO app")
    site.sql('GRANT SELECT ON notes TO "Stg App"')
    job = completed(site.refresh())
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        as_application(site, "SELECT total(7)")
    follow_advice(site, job)
    assert as_application(site, "SELECT total(7)") == [(7,)]


def test_role_that_the_server_lacks_is_named_only_for_new_objects(site):
    site.sql('GRANT SELECT ON notes, crm.leads TO "Prod, TO ""x"""', "shop")
    site.sql(OWN_TABLE)
    text = warning(refresh_without_role(site), "Prod, TO")
    assert "crm.leads" in text
    assert "notes" not in text
    assert refresh_without_role(site).warnings == []


def test_grant_on_a_new_column_is_reported_and_does_not_hide_a_counterpart(site):
    role = '"Prod, TO ""x"""'
    site.sql(
        f"""ALTER TABLE notes ADD phone text; GRANT SELECT (id, phone) ON notes TO {role};
        CREATE TABLE cards (); ALTER TABLE cards OWNER TO prod; GRANT SELECT ON cards TO {role};
        ALTER DEFAULT PRIVILEGES FOR ROLE prod GRANT SELECT ON TABLES TO {role}""",
        "shop",
    )
    site.sql("""CREATE TABLE notes (id int); ALTER TABLE notes OWNER TO app;
        GRANT SELECT (id) ON notes TO "Stg App";
        ALTER DEFAULT PRIVILEGES FOR ROLE app IN SCHEMA public GRANT SELECT ON TABLES TO "Stg App\"""")
    job = refresh_without_role(site)
    assert named(job.warnings, "gained") == set()
    assert "DEFAULT PRIVILEGES" not in str(job.warnings)
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        as_application(site, "SELECT phone FROM notes")
    follow_advice(site, job)
    as_application(site, "SELECT phone FROM notes; TABLE cards")


def test_refresh_stops_again_for_access_that_an_undone_one_took(site):
    site.sql(GRANTED_TABLE.replace("ALL", "SELECT"))
    site.edit(refresh_sql='REVOKE SELECT ON notes FROM "Stg App"')
    job = accept_stopped(site, site.refresh(), "access-lost")
    undo(job, by=job.user)

    stopped = site.refresh()

    assert as_application(site, IDS) == [(None,)]
    assert "--accept access-lost" in stopped.error


def test_stopped_refresh_lists_the_statements_that_keep_the_access(site):
    site.sql(GRANTED_TABLE + POLICY.format('"Stg App"'))
    stopped = site.refresh()
    assert "--accept access-gained" in stopped.error

    site.edit(refresh_sql="\n".join(map(script_in, reports(stopped.warnings or []))))

    assert completed(site.refresh()).risks is None
    assert as_application(site, IDS) == [([1, 2],)]
