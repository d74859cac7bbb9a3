"""Chains of incremental base backups, with made-up files: scheduling, retention and lost links."""

from datetime import timedelta

import pytest
from django.db.models.functions import Now
from django.urls import reverse
from django.utils import timezone

from dashboard.health import pitr_kinds
from dashboard.health.pitr_problems import problems_of
from jobs.access.secrets import encrypt
from jobs.catalog import trash
from jobs.catalog.deletion import delete_due
from jobs.catalog.encryption import set_encryption
from jobs.catalog.sweep.task import sweep_storage
from jobs.catalog.verify import verify_copy
from jobs.errors import Conflict, InvalidValue, ServiceError
from jobs.history.rerun import rerun_job
from jobs.models import BackupJob, Database, QueuedJob
from jobs.models.pitr import BaseBackup, IncrementalBasis, PitrServer, WalFile
from jobs.pitr.base_backup import lineage
from jobs.pitr.base_backup.enqueue import enqueue_base_backup, request_base_backup
from jobs.pitr.recovery.enqueue import require_keys
from jobs.pitr.retention import prune
from jobs.pitr.setup.options import PitrSettings
from jobs.pitr.windows import plan_recovery
from jobs.queue import finish
from jobs.queue.claim import claim
from pgbr.crypto import age
from schedules.pitr_schedules import fire_due, normalize
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import stored
from tests.jobs.pitr.stored import day, put_base, put_days, spans


@pytest.fixture
def server(superuser, tmp_path):
    """A server on 17 with daily incrementals. It keeps 7 days, so its cutoff is day 23."""
    server = stored.make_server(superuser, stored.folder_storage(tmp_path / "storage"))
    url = encrypt("postgresql://app@127.0.0.1:1/shop")
    server.database = Database.objects.create(user=superuser, name="shop", sealed_url=url)
    server.incremental_cron, server.drill_cron = "0 3 * * *", ""
    server.source_settings = {"summarize_wal": "on", "data_checksums": "on"}
    server.save()
    return server


def put_chain(server, *days, **more):
    """Store a full backup and incrementals on these days."""
    chain = [None]
    for at in days:
        chain.append(put_base(server, at, parent=chain[-1], **more))
    basis = {"backup_id": chain[-1].backup_id, "manifest": b""}
    IncrementalBasis.objects.update_or_create(server=server, defaults=basis)
    return chain[1:]


def set_manifest(base, **manifest):
    BackupJob.objects.filter(id=base.backup_id).update(manifest=base.backup.manifest | manifest)


def queued():
    jobs = QueuedJob.objects.filter(status="pending", queue="backup")
    return ["incremental" if job.payload.get("incremental") else "full" for job in jobs]


def start_due():
    QueuedJob.objects.update(run_at=day(29))
    return claim("backup", 5, "tests")


def reported(server, kind):
    return [problem.detail for problem in problems_of(server) if problem.kind == kind]


def fire(*columns):
    later = timezone.now() + timedelta(days=1)
    times = {"next_base_backup_at": later, "next_incremental_at": later} | dict.fromkeys(columns, day(29))
    PitrServer.objects.update(**times)
    fire_due()
    return queued()


def test_enqueue_base_backup_queues_an_incremental_and_rerun_keeps_the_kind(server, call):
    job_id = call("enqueue_base_backup", "main", "--incremental", "--json").objects[0]["id"]
    assert queued() == ["incremental"]
    assert f"already queued or running: {job_id}" in call("enqueue_base_backup", "main", "--incremental").out
    for base, kind in zip(put_chain(server, 27.5, 28.5), ("full", "incremental"), strict=True):
        QueuedJob.objects.all().delete()
        set_manifest(base, parent=base.parent_id and str(base.parent_id))
        rerun_job(base.backup_id, by=server.user)
        assert queued() == [kind]


def test_schedule_takes_an_incremental_unless_a_full_backup_is_due_too(server):
    assert (fire_due(), queued()) == (0, [])
    assert PitrServer.objects.get().next_incremental_at > timezone.now()
    assert fire("next_incremental_at") == ["incremental"]
    QueuedJob.objects.all().delete()
    assert fire("next_incremental_at", "next_base_backup_at") == ["full"]
    assert fire("next_incremental_at") == ["full"]
    with pytest.raises(InvalidValue) as refusal:
        normalize(PitrSettings(incremental_cron="nightly"))
    assert refusal.value.field == "incremental_cron"


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({"major": 16}, "need PostgreSQL 17"),
        ({"source_settings": {"summarize_wal": "off"}}, "ALTER SYSTEM SET summarize_wal = on"),
    ],
)
def test_scheduled_incremental_is_skipped_with_a_reason_if_the_source_cannot_take_one(
    server, call, state, reason
):
    PitrServer.objects.update(**state)
    assert fire("next_incremental_at") == []
    assert PitrServer.objects.get().next_incremental_at > timezone.now()
    assert reason in call("pitr_status", "main").out
    assert reason in call("pitr_status", "main", "--json").objects[0]["incrementals_skipped"]


def test_due_full_backup_replaces_a_queued_incremental_and_waits_for_a_running_one(server):
    first = enqueue_base_backup(server, by=server.user, incremental=True)
    assert (fire("next_base_backup_at"), QueuedJob.objects.get().id) == (["full"], first)
    QueuedJob.objects.all().delete()

    enqueue_base_backup(server, by=server.user, incremental=True)
    assert len(start_due()) == 1
    assert fire("next_base_backup_at") == ["full"]
    full = request_base_backup(server, "again")
    assert (queued(), start_due()) == (["full"], [])
    QueuedJob.objects.exclude(id=full).update(status="completed", completed_at=Now())
    assert [job.id for job in start_due()] == [full]


def test_failed_full_backup_is_reported_until_another_full_one_succeeds(server):
    (full,) = put_chain(server, 27.5)
    enqueue_base_backup(server, by=server.user)
    finish.start(*start_due())
    BackupJob.objects.exclude(id=full.backup_id).update(status="failed", error="Full.", completed_at=Now())
    for parent, expected in ((full, ["Full."]), (None, [])):
        later = put_base(server, 28.5, parent=parent)
        BackupJob.objects.filter(id=later.backup_id).update(created_at=timezone.now())
        assert reported(server, pitr_kinds.BASE_BACKUP_FAILED) == expected


def test_retention_keeps_the_ancestors_of_a_kept_incremental_without_their_wal(server):
    put_chain(server, 15.5, 16.5)
    kept = put_chain(server, 18.5, 20.5, 22.5, 24.5) + put_chain(server, 25.5)
    put_days(server, 15, 29)
    prune(server)
    delete_due()
    assert (set(BaseBackup.objects.all()), spans(server)) == (set(kept), [(22.5, 30)])
    assert all(stored.path_of(server, base.backup.storage_key).exists() for base in kept)
    assert lineage.lineage_of(plan_recovery(server, at=day(23)).base) == kept[:3]
    assert (queued(), reported(server, pitr_kinds.BROKEN_CHAIN)) == ([], [])

    server.keep_days = 4
    prune(server)
    delete_due()
    assert (list(BaseBackup.objects.all()), spans(server)) == (kept[-1:], [(25.5, 30)])
    assert not any(stored.path_of(server, base.backup.storage_key).exists() for base in kept[:-1])


def test_retention_keeps_the_ancestors_of_a_pinned_incremental(server):
    chain = put_chain(server, 15.5, 16.5, 17.5) + put_chain(server, 20.5)
    BackupJob.objects.filter(id=chain[1].backup_id).update(pinned=True)
    put_days(server, 15, 29)
    prune(server)
    delete_due()
    assert set(BaseBackup.objects.all()) == set(chain) - {chain[2]}


@pytest.mark.parametrize("loss", ["missing", "corrupt", "deleted"])
def test_lost_link_is_reported_and_starts_a_full_backup_while_recoveries_use_its_parent(server, loss):
    full, link, *later = put_chain(server, 19.5, 20.5, 21.5, 28.5)
    put_days(server, 19, 29)
    assert plan_recovery(server, at=day(29)).base == later[-1]
    for attempt in (trash.move_to_trash, trash.delete_permanently):
        with pytest.raises(Conflict, match="is a base backup"):
            attempt(link.backup, by=server.user)

    stored.path_of(server, link.backup.storage_key).unlink()
    if loss == "corrupt":
        stored.path_of(server, link.backup.storage_key).write_bytes(b"A base backup")
        assert verify_copy(link.backup.copies.get()).problem
    else:
        assert sweep_storage(server.storage).lost.count == 1
    if loss == "deleted":
        trash.delete_permanently(link.backup, by=server.user)
        delete_due()
        assert not BaseBackup.objects.filter(pk=link.pk).exists()

    (detail,) = reported(server, pitr_kinds.BROKEN_CHAIN)
    assert detail.startswith("2 incrementals cannot be used")
    assert str(link.backup_id) in detail
    with pytest.raises(Conflict, match=str(link.backup_id)):
        lineage.lineage_of(later[-1])
    prune(server)
    assert (queued(), spans(server)) == (["full"], [(19.5, 30)])
    assert plan_recovery(server, at=day(29)).base == full

    QueuedJob.objects.all().delete()
    put_base(server, 29.5)
    prune(server)
    assert queued() == []


def test_lost_full_backup_ends_the_window_of_its_incrementals_until_it_is_back(server):
    full, _ = put_chain(server, 27.5, 28.5)
    put_days(server, 27, 29)
    full.backup.copies.update(state="failed")
    prune(server)
    assert (spans(server), queued(), len(reported(server, pitr_kinds.BROKEN_CHAIN))) == ([], ["full"], 1)
    full.backup.copies.update(state="good")
    assert (spans(server), reported(server, pitr_kinds.BROKEN_CHAIN)) == ([(27.5, 30)], [])


def test_incremental_builds_on_the_newest_backup_and_is_refused_if_that_is_unsafe(server, monkeypatch):
    def refusal():
        with pytest.raises(lineage.NoParent) as raised:
            lineage.choose_parent(PitrServer.objects.get(), stored.FIXED_VERSION, 1)
        return str(raised.value)

    assert "no earlier base backup" in refusal()
    full, newest = put_chain(server, 26.5, 27.5)
    put_days(server, 26, 29)
    assert lineage.choose_parent(server, stored.FIXED_VERSION, 1)[0] == newest
    set_manifest(newest, settings={"data_checksums": "off"})
    assert "data checksums" in refusal()
    set_encryption(server.storage, [age.public_key(age.generate_key())], by=server.user)
    assert "encryption has changed" in refusal()
    monkeypatch.setattr(lineage, "MAX_INCREMENTALS", 1)
    assert "chain already has" in refusal()
    WalFile.objects.filter(start_lsn=stored.lsn(28)).delete()
    assert "not in the newest recovery window" in refusal()
    full.backup.copies.update(state="failed")
    assert "missing, corrupt or imported" in refusal()
    PitrServer.objects.update(major=16)
    assert "PostgreSQL 17" in refusal()


def test_recovery_needs_the_key_of_every_backup_in_the_chain(server):
    key = age.generate_key()
    full, _ = put_chain(server, 27.5, 28.5)
    put_days(server, 27, 29)
    set_manifest(full, sealed=[age.public_key(key)])
    BackupJob.objects.filter(id=full.backup_id).update(storage_key=f"{full.backup.storage_key}.age")
    plan = plan_recovery(server, at=day(29))
    with pytest.raises(ServiceError, match=age.public_key(key)):
        require_keys(server, plan, ())
    require_keys(server, plan, [key])


def test_status_and_pages_show_each_kind_and_offer_an_incremental(server, call, client):
    full, child = put_chain(server, 27.5, 28.5)
    put_days(server, 27, 29)
    set_manifest(full, full_because="The summaries are gone.")
    listed = call("pitr_status", "main", "--json").objects[0]["base_backups"]
    assert [(each["kind"], each["parent"], each["full_because"]) for each in listed] == [
        ("full", None, "The summaries are gone."),
        ("incremental", str(full.backup_id), None),
    ]
    said = call("pitr_status", "main").out
    assert "full. The summaries are gone." in said
    assert f"incremental, builds on {full.backup_id}" in said

    client.force_login(server.user)
    page = client.get(reverse("pitr-server", args=[server.pk])).text
    for text in ("(full, ", "(incremental, ", "The summaries are gone.", 'name="incremental"'):
        assert text in page
    urls = [reverse("admin:jobs_backupjob_change", args=[base.backup_id]) for base in (full, child)]
    assert "Full. The summaries are gone." in client.get(urls[0]).text
    assert f'builds on <a href="{urls[0]}"' in client.get(urls[1]).text
    client.post(reverse("pitr-base-backup", args=[server.pk]), {"incremental": "yes"})
    assert queued() == ["incremental"]
