"""The access check notices a refresh that fits the target's roles wrongly, and is quiet otherwise."""

import psycopg
import pytest

from jobs.restore.refresh.access import TargetAccess
from jobs.restore.refresh.policies import TargetPolicies
from tests.restore.conftest import completed
from tests.restore.test_access_check import named, reports, script_in
from tests.schedules.refresh.test_own_roles import IDS, OWN_TABLE, as_application
from tests.schedules.refresh.test_own_roles import server as server
from tests.schedules.refresh.test_own_roles import site as site

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

GRANTED_TABLE = 'CREATE TABLE notes (id int); GRANT ALL ON notes TO "Stg App";'
POLICY = "ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY mine ON notes TO {} USING (id < 3)"
NEW_LEAD = "INSERT INTO crm.leads DEFAULT VALUES"
with_each_staging = pytest.mark.parametrize("staging", [GRANTED_TABLE, OWN_TABLE], ids=["grantee", "owner"])


def follow_advice(site, job):
    (report,) = reports(job.warnings)
    assert named([report], "lost") == {"Stg App"}
    site.sql(script_in(report))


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
    monkeypatch.setattr(TargetPolicies, "choose_roles", lambda _self, _entry, _label, source: source)
    site.sql(POLICY.format("prod"), "shop")
    site.sql(GRANTED_TABLE + POLICY.format('"Stg App"'))
    job = completed(site.refresh())
    assert as_application(site, IDS) == [(None,)]
    follow_advice(site, job)
    assert as_application(site, IDS) == [([1, 2],)]
