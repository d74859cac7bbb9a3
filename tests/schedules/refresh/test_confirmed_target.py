"""A refresh replaces only the database that someone has confirmed as its target."""

import pytest

from jobs.access.secrets import encrypt
from jobs.models import Database
from schedules import services
from schedules.models import Schedule
from schedules.refresh.rules import blocker
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import apply as apply
from tests.dashboard.management.conftest import call as call
from tests.jobs.restore.conftest import completed
from tests.jobs.restore.test_suspect_backup import printed_command
from tests.schedules.refresh.conftest import SCRUB, query

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
EMAILS = "SELECT DISTINCT email FROM people"
FILE = """
[databases.{name}]
url = {{ env = "TARGET_URL" }}

[schedules.nightly]
database = "shop"
cron = "0 0 29 2 *"
refresh = "{name}"
"""


@pytest.fixture
def billing(site, monkeypatch):
    """The URL of a database that nobody has confirmed."""
    query(site.server.create_database("billing"), "CREATE TABLE people AS SELECT 'payer' AS email")
    site.edit(refresh_sql=SCRUB)
    url = site.server.url("billing", servers.RESTORER)
    monkeypatch.setenv("TARGET_URL", url)
    return url


@pytest.mark.parametrize("is_added_again", [False, True])
def test_a_file_that_changes_the_targets_url_confirms_nothing(site, billing, apply, call, is_added_again):
    user = ("--user", site.schedule.user.username)
    if is_added_again:
        site.schedule.refresh_target.delete()
    for _ in range(2):
        applied = apply(FILE.format(name="staging"), *user)
        assert applied.code == 0, applied.err
        assert "no longer leads to" in applied.out + applied.err

    stopped = site.refresh()
    assert site.sql(EMAILS, "billing") == [("payer",)]

    assert call(*printed_command(stopped.error), "--yes", *user).code == 0
    completed(site.refresh())
    assert site.sql(EMAILS, "billing") == [("nobody",)]


def test_a_file_confirms_a_target_that_it_names_for_the_first_time(site, billing, apply):
    assert apply(FILE.format(name="other"), "--user", site.schedule.user.username).code == 0
    completed(site.refresh())
    assert site.sql(EMAILS, "billing") == [("nobody",)]


def test_changing_another_setting_confirms_nothing(site, billing, call):
    user = site.schedule.user
    Database.objects.filter(name="staging").update(sealed_url=encrypt(billing))

    site.edit(skip_missed=True)
    assert call("edit_schedule", "nightly", "--keep-last=9", "--yes", "--user", user.username).code == 0
    assert client_for(user).patch("/schedules/nightly", {"keep_failed": 3}).status_code == 200
    row = Schedule.objects.get()
    assert "no longer leads to" in blocker(row)

    assert blocker(services.update(row, services.plan_of(row), by=user, confirm_refresh=True)) == ""


def test_another_project_behind_a_pooler_is_another_target(site):
    def route_to(project):
        url = f"postgresql://postgres.{project}:secret@127.0.0.1:1/postgres"
        Database.objects.filter(name="staging").update(sealed_url=encrypt(url))
        return Schedule.objects.get()

    row = route_to("staging")
    assert blocker(services.update(row, services.plan_of(row), by=row.user, confirm_refresh=True)) == ""
    assert "no longer leads to" in blocker(route_to("billing"))
