"""A refresh on a streamed server is no accident, and the rows from before its SQL cannot be brought back."""

from datetime import timedelta

import pytest

from jobs.alarms.incident_events import transaction_events
from jobs.alarms.incidents import find_incidents
from jobs.databases.registration import register
from jobs.models import LargeTransaction, NotificationTarget, RestoreJob
from jobs.models.notification import EventKind
from jobs.pitr.transactions.naming import Namer
from jobs.undo import operations
from schedules import services
from schedules.refresh.enqueue import enqueue_due_refreshes
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.base_backups import start_queued
from tests.jobs.pitr.recovering import complete_queued, run_queued
from tests.jobs.pitr.streaming import protect, streaming
from tests.schedules.refresh.conftest import query

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = """
CREATE TABLE people (id int PRIMARY KEY, email text);
INSERT INTO people SELECT n, '{}' FROM generate_series(1, 500) n;
CREATE TABLE cards AS TABLE people; CREATE TABLE visits AS TABLE people; CREATE TABLE notes AS TABLE people
"""
SCRUB = """
CREATE TABLE temporary_name AS SELECT current_database();
UPDATE people SET email = 'nobody';
DROP TABLE cards; TRUNCATE visits; ALTER TABLE notes DROP email;
"""
EMAILS = "SELECT DISTINCT email FROM people"


@pytest.fixture
def staging_url(source):
    query(source.url("shop"), TABLES.format("secret"))
    url = source.create_database("staging")
    query(url, TABLES.format("tester"))
    return url


@pytest.fixture
def refresh(source, shop, staging_url, superuser):
    target = register(superuser, "staging", source.superuser_url("staging"), by=superuser)

    def run(name, script):
        plan = services.Plan(name, "@yearly", refresh_target=target, refresh_sql=script)
        services.run_now(services.create(shop, plan, by=superuser), by=superuser)
        start_queued().result()
        enqueue_due_refreshes()
        return run_queued()

    return run


def test_only_a_change_after_the_swap_is_an_accident(shop, staging_url, refresh, superuser):
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        start = streamer.catch_up()
        assert refresh("failing", f"{SCRUB} SELECT 1/0").status == "failed"
        job = refresh("working", SCRUB)
        query(staging_url, "DELETE FROM people")
        # A job can end long after its swap, for example if its worker dies.
        RestoreJob.objects.filter(id=job.id).update(completed_at=job.completed_at + timedelta(hours=1))
        streamer.catch_up()
    operations.undo(job, by=superuser)

    assert list(map(str, find_incidents([server]))) == ["A transaction deleted 500 rows from people"]
    (event,) = transaction_events(start, [NotificationTarget(kinds=[EventKind.MASS_CHANGE])])
    assert "A transaction deleted most of public.people" in str(event)


def test_no_repair_or_recovery_brings_back_unscrubbed_rows(
    shop, staging_url, refresh, superuser, call, monkeypatch
):
    server = protect(shop, superuser)
    monkeypatch.setattr(Namer, "_is_loading", lambda *_: False)  # Earlier releases stored the scrub.
    with streaming(server) as streamer:
        streamer.catch_up()
        job = refresh("nightly", SCRUB)
        streamer.catch_up()
    scrub = LargeTransaction.objects.get(lost_rows=500)
    revert = ("enqueue_repair", "staging", "--transaction", scrub.public_id, "--yes")
    assert f"belongs to the refresh {job.id}" in call(*revert).err
    RestoreJob.objects.update(scrubbed_oid=None, scrubbed_at=None)
    assert f"belongs to the refresh {job.id}" in call(*revert).err
    assert find_incidents([server]) == []

    job.delete()
    ((temporary,),) = query(staging_url, "TABLE temporary_name")
    before = ("--at", (scrub.time - timedelta(microseconds=1)).isoformat(), "--table", "people", "--yes")
    repair = ("enqueue_repair", "staging", *before, "--column", "email")
    recover = ("enqueue_recovery", "staging", *before, "--mode", "existing", "--into", "staging")
    named = ("--source-database", temporary, "--accept", "unknown-source")
    for arguments in (revert, (*repair, *named), (*recover, *named)):
        said = call(*arguments)
        assert "not be scrubbed" in (str(run_queued().error) if said.out else said.err)
        assert query(staging_url, EMAILS) == [("nobody",)]

    call(*repair)
    complete_queued()
    assert query(staging_url, EMAILS) == [("tester",)]
