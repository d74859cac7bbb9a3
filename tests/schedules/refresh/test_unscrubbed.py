"""Only a refresh may bring another database's data into the target of a scrubbed refresh."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jobs.history.rerun import rerun_job
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupJob
from jobs.restore.check import check_restore
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from schedules import services
from schedules.refresh.enqueue import enqueue_due_refreshes
from schedules.spec import plan_of
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.restore.conftest import completed
from tests.schedules.conftest import fresh
from tests.schedules.refresh.conftest import Site

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ADVICE = "schedule run nightly`"
EMAILS = "SELECT DISTINCT email FROM people"
OPTIONS = {"no_owner": True, "skip_superuser_objects": True, "no_subscriptions": True}


@pytest.fixture
def production(site: Site) -> BackupJob:
    return site.restores.backups.of(site.schedule.database, {})


def test_commands_refuse_it_and_their_advice_refreshes_the_target(site: Site, production, call) -> None:
    user = ("--user", site.schedule.user.username)
    restore = ("enqueue_restore", str(production.id), "--into", "staging")
    for arguments in (
        (*restore, "--mode", "replace"),
        (*restore, "--table", "people"),
        ("enqueue_migration", "--from", "shop", "--to", "staging", "--mode", "replace"),
        ("repair", "staging", "--from", str(production.id), "--table", "people"),
    ):
        said = call(*arguments, "--yes", *user)
        assert said.code == 2, said.out
        assert ADVICE in said.err

    assert ["schedule", "run", site.schedule.name] in [part.split()[-3:] for part in said.err.split("`")]
    site.restores.backups.finish(services.run_now(site.schedule, by=production.user))
    enqueue_due_refreshes()
    completed(site.restores.finish(fresh(site.schedule).refresh_id))
    assert site.sql(EMAILS) == [("nobody",)]


def test_the_worker_refuses_it_under_another_address(site: Site, production) -> None:
    url = site.server.url("staging", servers.SUPERUSER).replace("127.0.0.1", "localhost")
    alias = site.restores.backups.register(url, "alias")
    order = RestoreOrder(alias, "replace", "staging", OPTIONS, production)
    assert ADVICE in check_restore(order, by=production.user).refusal

    restore = site.restores.take(alias, production, "replace", "staging", OPTIONS)
    migration = site.restores.migrate(MigrationOrder(site.schedule.database, url, "replace", "staging"))

    assert ADVICE in str(restore.error)
    assert ADVICE in str(migration.error)
    assert site.sql(EMAILS) == [("tester",)]


def test_a_second_schedule_without_sql_cannot_refresh_it(site: Site) -> None:
    plan = replace(plan_of(site.schedule), name="raw", refresh_sql="")
    raw = replace(site, schedule=services.create(site.schedule.database, plan, by=site.schedule.user))

    assert ADVICE in str(raw.refresh().error)
    assert site.sql(EMAILS) == [("tester",)]


def test_accepting_the_risk_restores_unscrubbed_data(site: Site, production) -> None:
    superuser = site.register("staging", servers.SUPERUSER)
    stopped = site.restores.take(superuser, production, "replace", "staging", OPTIONS)
    names = [risk.name for risk in stopped.found_risks]
    assert "unscrubbed-data" in names

    completed(site.restores.finish(rerun_job(stopped.pk, by=production.user, confirmed=True, accept=names)))

    assert ("secret1",) in site.sql(EMAILS)


def test_its_own_backup_can_be_restored(site: Site) -> None:
    target = site.schedule.refresh_target
    own = site.restores.backups.of(target, {})
    site.sql("DELETE FROM people")

    completed(site.restores.take(target, own, "replace", "staging"))

    assert site.sql(EMAILS) == [("tester",)]


def test_a_target_without_scrub_sql_takes_any_backup(site: Site, production) -> None:
    site.edit(refresh_sql="")
    superuser = site.register("staging", servers.SUPERUSER)
    order = RestoreOrder(superuser, "replace", "staging", OPTIONS, production, accept=["access-lost"])

    completed(site.restores.finish(enqueue_restore(order, by=superuser.user)))

    assert ("secret1",) in site.sql(EMAILS)
