"""Recoveries and repairs that went through an unsafe incremental are reported until they are dismissed."""

import shlex
from uuid import uuid4

import pytest
from django.db.models import F
from django.urls import reverse

from dashboard.health.doctor.run import check_problems
from jobs.catalog import expired_runs
from jobs.models import BackupJob, BaseBackup, PitrServer, RestoreJob
from jobs.pitr.base_backup.suspect_jobs import reassess_jobs, save_assessments, suspect_jobs
from jobs.pitr.recovery.record import describe_request
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import damage
from tests.jobs.pitr.ledger import ids
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.stored import day, put_days
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import streaming
from tests.jobs.pitr.test_chains import put_chain, set_manifest
from tests.jobs.pitr.test_chains import server as server
from tests.jobs.pitr.test_unsafe_incrementals import AFFECTED, expire


def put_job(server, at, base=None, **columns):
    """Record a recovery from `base`, or a repair that did not record its base backup."""
    recovery = describe_request(server, "shop", day(at), None) | {"base_backup_id": base and str(base)}
    values = {"mode": "new" if base else "repair", "status": "completed", "recovery": recovery} | columns
    times = {"started_at": day(at + 0.1), "completed_at": day(at + 0.1)}
    return RestoreJob.objects.create(
        id=uuid4(), user=server.user, database_name="shop", target_name="shop", **times, **values
    )


def suspects():
    return {row: row.base_safety for row in suspect_jobs()}


def findings():
    return [finding for finding in check_problems() if finding.title == "earlier recoveries"]


def test_only_jobs_that_wrote_rows_from_an_unsafe_incremental_are_suspect_also_after_it_expires(server):
    full, unsafe = put_chain(server, 10.5, 12.5, version=AFFECTED)
    _, safe = put_chain(server, 14.5, 16.5)
    put_chain(server, 20.5)
    put_days(server, 10, 29)
    BackupJob.objects.exclude(base__parent_id=None).update(flags={"physical": True, "incremental": True})
    expected = {put_job(server, 13, unsafe): "unsafe", put_job(server, 13): "unsafe"}
    for at, base in ((11, full), (11, None), (13, full), (15, None), (17, safe), (17, None)):
        put_job(server, at, base)
    for columns in ({"mode": "drill"}, {"mode": "preview"}, {"status": "failed"}):
        put_job(server, 13, unsafe, **columns)
    assert suspects() == expected
    expire(server)
    assert (BaseBackup.objects.count(), suspects()) == (1, expected)


def test_job_is_suspect_if_its_base_backup_expired_before_the_upgrade_and_may_have_been_incremental(server):
    full, incremental, imported = put_chain(server, 10.5, 12.5, 14.5)
    BackupJob.objects.filter(base=incremental).update(flags={"physical": True, "incremental": True})
    BackupJob.objects.filter(base=imported).update(created_at=F("started_at"))
    expired_runs.expire(BackupJob.objects.all())
    rows = [put_job(server, 13, incremental), put_job(server, 13), put_job(server, 15, imported)]
    put_job(server, 11, full)
    put_job(server, 11)
    assert suspects() == dict.fromkeys(rows, "unknown")
    PitrServer.objects.update(major=16)
    assert suspects() == {}


def test_job_becomes_suspect_when_a_drill_finds_its_chain_wrong(server):
    _, first, second = put_chain(server, 25.5, 26.5, 27.5)
    row = put_job(server, 28, second)
    save_assessments(server)
    assert suspects() == {}
    set_manifest(first, failed_drill=str(uuid4()))
    reassess_jobs(server)
    assert suspects() == {row: "unsafe"}


def test_doctor_and_the_overview_name_each_job_until_a_superuser_dismisses_it(server, user, client, call):
    full, unsafe = put_chain(server, 25.5, 26.5, version=AFFECTED)
    rows = [put_job(server, 27, unsafe), put_job(server, 27)]
    dismiss = reverse("pitr-dismiss-job", args=[rows[0].id])
    client.force_login(user)
    assert "wrong rows" not in client.get("/admin/").text
    client.post(dismiss)
    assert call("dismiss_recovery", str(rows[0].id), "--user", user.username).code == 2
    assert "has no warning" in call("dismiss_recovery", str(put_job(server, 26, full).id)).err

    client.force_login(server.user)
    for text in (client.get("/admin/").text, str(findings())):
        assert all(f"--as check_{row.id.hex[:8]}" in text for row in rows)
        assert "pitr recover-server" in text
    assert dismiss in client.get("/admin/").text
    client.post(dismiss)
    assert list(suspects()) == rows[1:]
    assert call("dismiss_recovery", rows[1].id.hex[:8]).code == 0
    assert (findings(), "wrong rows" in client.get("/admin/").text) == ([], False)


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_preview_from_an_unsafe_incremental_is_not_applied_and_the_advice_gives_an_exact_copy(
    source, superuser, call, settings
):
    def start(*arguments):
        said = call(*arguments)
        assert said.code == 0, said.err
        return complete_queued()

    settings.ALLOW_UNSAFE_INCREMENTALS = True
    server, at = damage.store_chain(source, damage.LostSummary(), superuser)
    full, incremental = BaseBackup.objects.order_by("consistent_at")
    set_manifest(incremental, server_version=AFFECTED)
    with streaming(server) as streamer:
        run(source, "DELETE FROM t0 WHERE id > 4000")
        streamer.catch_up()
    deletion = max(call("list_transactions", "shop", "--json").objects, key=lambda each: each["time"])
    from_time = ("enqueue_repair", "shop", f"--at={at}", "--table=t0")
    preview = start(*from_time, "--preview")
    start("enqueue_repair", "shop", f"--transaction={deletion['id']}", "--preview")
    revert = start("enqueue_repair", "shop", f"--transaction={deletion['id']}", "--yes")
    for row in (preview, revert):
        assert "ALLOW_UNSAFE_INCREMENTALS is set" in str(row.warnings)
        assert row.recovery["base_backup_id"] == str(incremental)

    settings.ALLOW_UNSAFE_INCREMENTALS = False
    assert "Start a new preview" in call("enqueue_repair", "shop", f"--apply={preview.id}", "--yes").err
    assert start(*from_time, "--yes").recovery["base_backup_id"] == str(full)
    (finding,) = findings()
    advice = shlex.split(finding.remedy.split("`")[1])
    copy = start(*advice[advice.index("recover") :])
    for database in ("shop", copy.target_name):
        assert ids(source.url(database), "t0") == {-1, *range(2, 5001)}
