"""A refresh stops at a risk and notifies, unless its schedule accepts that risk."""

import pytest

from dashboard.health import notifying
from jobs.models import ActivityEvent, BackupJob, Notification
from schedules.models import Schedule
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import apply as apply
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.forms import Form
from tests.dashboard.pages.schedules.conftest import step_of
from tests.jobs.migrate.test_unfinished import add_channel
from tests.jobs.restore.conftest import completed
from tests.jobs.restore.test_suspect_backup import printed_command

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
EMAILS = "SELECT DISTINCT email FROM people"
FILE = '[schedules.nightly]\ndatabase = "shop"\ncron = "0 0 29 2 *"\nrefresh = "staging"\n'


def refresh_after_failed_drill(site):
    job_id = site.enqueue()
    BackupJob.objects.update(proof="failed")
    return site.restores.finish(job_id)


def accepted():
    return Schedule.objects.get().accept


def test_a_refresh_stops_and_notifies_until_its_schedule_accepts_the_risk(site, call):
    user = site.schedule.user
    assert completed(site.refresh()).found_risks == []
    site.sql("UPDATE people SET email = 'tester'")
    add_channel(user, "failed")

    stopped = refresh_after_failed_drill(site)
    assert site.sql(EMAILS) == [("tester",)]
    assert "no restore options" not in stopped.error
    notifying.collect_job_events()
    assert "failed its restore drill" in Notification.objects.get().facts["detail"]

    assert call(*printed_command(stopped.error), "--user", user.username).code == 0
    assert ActivityEvent.objects.get(action="change").detail["accept"] == ["failed-drill"]
    assert completed(refresh_after_failed_drill(site)).found_risks[0].accepted
    assert site.sql(EMAILS) == [("nobody",)]


def test_every_interface_stores_the_accepted_risks(site, call, apply, client):
    user = site.schedule.user
    account, api = ("--user", user.username), client_for(user)
    assert "takes the name of a risk" in call("edit_schedule", "nightly", "--accept=all", *account).err
    call("edit_schedule", "nightly", "--accept=failed-drill,backup-lost-rows", *account)
    assert api.get("/schedules/nightly").json()["accept"] == ["backup-lost-rows", "failed-drill"]
    call("edit_schedule", "nightly", "--unset=accept", *account)
    assert accepted() == []

    api.patch("/schedules/nightly", {"accept": ["failed-drill"]})
    assert 'accept = ["failed-drill"]' in call("export_config", *account).out
    apply(FILE, *account)
    assert accepted() == []
    apply(f'{FILE}accept = ["unscrubbed-data"]', *account)
    assert accepted() == ["unscrubbed-data"]

    client.force_login(user)
    edit = step_of(site.schedule, "edit")
    sent = Form(client.get(edit).text).sent()
    assert sent["accept"] == ["unscrubbed-data"]
    client.post(edit, sent | {"accept": ["backup-lost-rows"]})
    assert accepted() == ["backup-lost-rows"]
    assert "backup-lost-rows" in client.get(step_of(site.schedule)).text


def test_a_refresh_that_loses_a_user_mapping_of_its_target_is_unfinished(site):
    site.sql("CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w")
    site.sql("CREATE USER MAPPING FOR analyst SERVER s")

    row = completed(site.refresh())

    assert site.sql("TABLE pg_user_mappings") == []
    assert [(risk.name, "analyst on s" in risk.message) for risk in row.found_risks] == [("steps-left", True)]
    assert completed(site.refresh()).found_risks == []


@pytest.mark.parametrize(
    "script", ["", "ALTER SERVER crm OPTIONS (SET host 'staging', ADD port '1', DROP dbname)"]
)
def test_a_refresh_keeps_the_address_of_its_targets_foreign_server(site, script):
    site.edit(refresh_target=site.register("staging", servers.SUPERUSER), refresh_sql=script)
    server = "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER crm FOREIGN DATA WRAPPER w OPTIONS ({})"
    site.sql(server.format("host 'staging', port '1'"))
    site.sql(server.format("host 'production', dbname 'crm'"), "shop")
    try:
        completed(site.refresh())
    finally:
        site.sql("DROP FOREIGN DATA WRAPPER w CASCADE", "shop")
    assert site.sql("SELECT unnest(srvoptions) FROM pg_foreign_server ORDER BY 1") == [
        ("host=staging",),
        ("port=1",),
    ]
