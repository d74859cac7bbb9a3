"""A drill compares an incremental with a replay from its full backup, and withdraws a wrong chain."""

from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from dashboard.health.pitr_problems import problems_of
from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.drill.summary import describe_comparison
from jobs.models import BaseBackup, PitrServer, WalFile
from jobs.pitr.windows import plan_recovery
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import damage, stored
from tests.jobs.pitr.importing import lose_metadata
from tests.jobs.pitr.into_service import recovered
from tests.jobs.pitr.recovering import complete_queued, run_queued
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import run_base_backups, streaming
from tests.jobs.pitr.test_chains import fire, queued

pytestmark = [
    pytest.mark.slow,
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("unsafe_incrementals", "drills_without_receiver"),
]
COMPARED = "equals a replay from"


def drill(call):
    assert call("drill_pitr", "shop").code == 0
    return run_queued()


@pytest.mark.parametrize(("major", "kind"), damage.BUGS)
def test_drill_fails_on_a_chain_that_a_postgresql_bug_has_damaged(make_source, superuser, call, major, kind):
    source, workload = make_source(major), kind()
    _, end = damage.store_chain(source, workload, superuser)
    with recovered(call, source, end) as ask:
        assert workload.is_exact(ask) != damage.is_affected(source)
    row = drill(call)
    if not damage.is_affected(source):
        assert (row.proof, COMPARED in row.log) == ("proven", True), row.error
        return
    finding = "The rows differ in " if kind is damage.Regrown else "The visibility map is wrong in "
    assert row.proof == "failed"
    assert finding in row.error
    assert "shop.public.t" in row.error
    with recovered(call, source, end) as ask:
        assert workload.is_exact(ask)


def test_wrong_chain_stays_out_of_use_and_incrementals_stop_until_a_user_resumes_them(
    source, superuser, call, client, tmp_path
):
    workload, storage = damage.LostSummary(), stored.folder_storage(tmp_path / "storage")
    server, end = damage.store_chain(source, workload, superuser, storage=storage, drill_cron="")
    with recovered(call, source, end) as ask:
        assert not workload.is_exact(ask)
    assert "The rows differ in shop.public.t0." in drill(call).error
    server.refresh_from_db()
    assert [problem.kind.short_key for problem in problems_of(server)] == [
        "drill_failed",
        "incrementals_stopped",
    ]
    assert queued() == ["full"]

    with streaming(server) as streamer:
        run_base_backups(streamer)
        assert fire("next_incremental_at") == []
        assert "have not been resumed" in streamer.back_up(incremental=True).manifest["full_because"]
        client.force_login(superuser)
        assert "Resume incrementals" in client.get(reverse("pitr-server", args=[server.pk])).text
        assert "are resumed" in call("resume_incrementals", "shop").out
        assert streamer.back_up(incremental=True).base.parent_id
        streamer.catch_up()

    lose_metadata()
    call("import_storage", storage.name)
    assert plan_recovery(PitrServer.objects.get(), at=end).base.parent_id is None
    with recovered(call, source, end) as ask:
        assert workload.is_exact(ask)


class Unusual(damage.Healthy):
    """Objects that could break the comparison, or make it run their owner's code."""

    OBJECTS = """
    CREATE TABLE "100% ""odd"" ü" (t int, oid json, big text);
    INSERT INTO "100% ""odd"" ü" SELECT 1, '{}', string_agg(md5(n::text), '') FROM generate_series(1, 999) n;
    CREATE TABLE parts (id int) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF parts DEFAULT;
    CREATE MATERIALIZED VIEW filled AS SELECT random();
    CREATE MATERIALIZED VIEW bare AS SELECT 1 WITH NO DATA;
    SELECT lo_from_bytea(0, 'large');
    CREATE FUNCTION guard() RETURNS int IMMUTABLE LANGUAGE sql
        AS $$SELECT 1 / (NOT starts_with(current_user, 'pgbr_recovery'))::int$$;
    CREATE INDEX ON t0 ((id + guard())); CREATE STATISTICS ON (id - guard()) FROM t0
    """

    def prepare(self, source):
        super().prepare(source)
        run(source, "SET ROLE app", self.OBJECTS, "ANALYZE")


@pytest.mark.parametrize("major", [18, 17])
def test_healthy_chain_passes_in_one_scheduled_drill_a_month_even_behind_a_newer_full_backup(
    make_source, superuser, major
):
    server, _ = damage.store_chain(make_source(major), Unusual(), superuser)
    with streaming(server) as streamer:
        streamer.back_up()
        streamer.catch_up()
    PitrServer.objects.update(compared_at=timezone.now() - timedelta(days=31))
    for is_due in (True, False):
        request_pitr_drill(server)
        row = complete_queued()
        assert (row.proof, COMPARED in row.log) == ("proven", is_due), row.warnings
        assert ("newest incremental" in describe_comparison(row)) == is_due


def test_drill_has_a_gap_if_the_wal_since_the_full_backup_has_expired(source, superuser, call):
    server, _ = damage.store_chain(source, damage.Healthy(), superuser)
    WalFile.objects.filter(end_lsn__lte=BaseBackup.objects.exclude(parent_id=None).get().start_lsn).delete()
    for is_compared in (False, True):
        row = drill(call)
        assert (row.proof, COMPARED in row.log) == ("partly", is_compared), row.error
        assert "no longer stored" in row.warnings[0]
        with streaming(server) as streamer:
            streamer.back_up(incremental=True)
            streamer.catch_up()
