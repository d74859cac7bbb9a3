"""Unsafe incrementals in schedules, windows and retention, with made-up files."""

from dataclasses import replace
from uuid import uuid4

import pytest
from django.db.models.functions import Now
from django.urls import reverse

from dashboard.health import pitr_kinds
from dashboard.health.doctor.pitr_servers import check_pitr
from jobs.catalog.deletion import delete_due
from jobs.errors import ServiceError
from jobs.models import BaseBackup, PitrServer, QueuedJob, WalFile
from jobs.pitr.base_backup import lineage
from jobs.pitr.copies.second_status import second_status
from jobs.pitr.recovery.latest import resolve_time
from jobs.pitr.retention import prune
from jobs.pitr.setup.enable import PitrSettings, change_settings
from jobs.pitr.source.source_settings import valid_settings
from jobs.pitr.windows import plan_commit, plan_recovery
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import stored
from tests.jobs.pitr.stored import day, drop_table, lsn, put_base, put_days, spans
from tests.jobs.pitr.test_chains import fire, put_chain, queued, reported, set_manifest
from tests.jobs.pitr.test_chains import server as server
from tests.jobs.pitr.test_second_storage import copy

AFFECTED = "17.10"
REFUSAL = r"only through an unsafe incremental.*PostgreSQL 17\.10.*ALLOW_UNSAFE_INCREMENTALS=true"


def set_version(number):
    seen = {"summarize_wal": "on", "server_version_num": str(number)}
    PitrServer.objects.update(major=number // 10_000, source_settings=seen)


def expire(server):
    prune(server)
    WalFile.objects.exclude(delete_after=None).update(delete_after=Now())
    prune(server)
    delete_due()


@pytest.mark.parametrize(
    ("versions", "start"),
    [
        (["17.0", "17.0"], 0),
        (["17.11 (Debian 17.11-1.pgdg13+1)"] * 2, 0),
        (["17.12 (Debian 17.12-1.pgdg13+1)"] * 2, 1),
        (["17.9"] * 2, 0),
        (["18beta1"] * 2, 0),
        (["18.6"] * 2, 0),
        (["18.7", "18.10"], 1),
        (["19rc1 (Debian 19~rc1-1)"] * 2, 0),
        (["19rc1", "19.0"], 0),
        (["19.0", "19.1"], 1),
        (["17.11", "17.12", "17.12"], 0),
        (["17.12", "17.12", "17.11", "17.12"], 1),
        ([None, "17.12"], 0),
        (["17.12", ""], 0),
    ],
)
def test_recovery_starts_from_the_last_backup_whose_whole_chain_is_from_fixed_versions(
    server, versions, start
):
    chain, parent = [], None
    for number, version in enumerate(versions):
        parent = put_base(server, 24.5 + number, parent=parent, version=version)
        chain.append(parent)
    put_days(server, 24, 29)
    assert plan_recovery(server, at=day(29)).base == chain[start]
    assert plan_recovery(server, point=drop_table(29.5)).base == chain[start]
    assert plan_commit(server, 1, lsn(29.5)).base == chain[start]
    prune(server)
    assert (spans(server), queued(), reported(server, pitr_kinds.BROKEN_CHAIN)) == ([(24.5, 30)], [], [])


def test_stored_incremental_from_after_a_promotion_is_not_used_or_built_on(server):
    (full,) = put_chain(server, 26.5)
    put_days(server, 26, 27)
    stored.put_history(server, 2, (1, 28))
    put_days(server, 28, 29, timeline=2)
    put_base(server, 28.5, parent=full, timeline=2)
    assert plan_recovery(server, at=day(29)).base == full
    put_chain(server, 28.7, timeline=2, start=27.5)
    with pytest.raises(lineage.NoParent, match="new timeline"):
        lineage.choose_parent(server, stored.FIXED_VERSION, 2)


@pytest.mark.parametrize(("number", "update"), [(170011, "17.12"), (180006, "18.7")])
def test_scheduled_incremental_is_skipped_until_the_server_is_updated(server, call, number, update):
    set_version(number)
    assert fire("next_incremental_at") == []
    skipped = call("pitr_status", "main", "--json").objects[0]["incrementals_skipped"]
    assert f"Install PostgreSQL {update} or later on the server, and on its primary" in skipped
    set_version(number + 1)
    assert fire("next_incremental_at") == ["incremental"]


def test_prerelease_gets_no_incrementals_although_it_has_the_number_of_its_release(server):
    for text, queued_jobs in (("19rc1 (Debian 19~rc1-1)", []), ("19.0", ["incremental"])):
        recorded = valid_settings(
            {"summarize_wal": "on", "server_version_num": "190000", "server_version": text}
        )
        PitrServer.objects.update(source_settings=recorded)
        assert fire("next_incremental_at") == queued_jobs


def test_schedule_uses_the_version_of_the_last_backup_if_no_database_admits_the_role(server, settings):
    put_chain(server, 27.5, version=AFFECTED)
    assert fire("next_incremental_at") == []
    settings.ALLOW_UNSAFE_INCREMENTALS = True
    assert fire("next_incremental_at") == ["incremental"]


def test_first_backup_after_an_update_is_full(server):
    (full,) = put_chain(server, 26.5, version=AFFECTED)
    put_days(server, 26, 29)
    with pytest.raises(lineage.NoParent, match="version has changed"):
        lineage.choose_parent(server, "17.12", 1)
    (child,) = put_chain(server, 27.5)  # An earlier release of pgbr continued the chain.
    BaseBackup.objects.filter(pk=child.pk).update(parent_id=full.backup_id)
    with pytest.raises(lineage.NoParent, match=r"unsafe: on PostgreSQL 17\.10"):
        lineage.choose_parent(server, "17.12", 1)


@pytest.mark.parametrize("override", [False, True])
def test_both_storages_keep_the_wal_since_the_full_backup(server, settings, tmp_path, override):
    second = stored.folder_storage(tmp_path / "second", "second")
    server = change_settings(server, replace(PitrSettings.of(server), second_storage=second), by=server.user)
    put_chain(server, 15.5, 16.5, version=AFFECTED)
    kept = put_chain(server, 18.5, 20.5, 22.5, 24.5, version=AFFECTED) + put_chain(server, 25.5)
    put_days(server, 15, 29)
    copy()
    settings.ALLOW_UNSAFE_INCREMENTALS = override
    expire(server)
    copy()
    settings.ALLOW_UNSAFE_INCREMENTALS = False
    assert (set(BaseBackup.objects.all()), spans(server)) == (set(kept), [(18.5, 30)])
    assert second_status(server).windows[0].start == day(18.5)
    for folder in ("storage", "second"):
        assert len(list(tmp_path.glob(f"{folder}/pitr/*/wal/*.zst"))) == 12

    server.keep_days = 4
    expire(server)
    assert (list(BaseBackup.objects.all()), spans(server)) == (kept[-1:], [(25.5, 30)])


@pytest.mark.parametrize("override", [False, True])
def test_full_backup_starts_if_only_unsafe_incrementals_reach_the_newest_wal(server, settings, override):
    chain = put_chain(server, 10.5, 22.5, 28.5, version=AFFECTED)
    put_days(server, 22, 29)
    settings.ALLOW_UNSAFE_INCREMENTALS = override
    expire(server)
    assert queued() == ["full"]
    QueuedJob.objects.all().delete()
    chain += put_chain(server, 29.5, version=AFFECTED)
    expire(server)
    assert (queued(), set(BaseBackup.objects.all()), WalFile.objects.count()) == ([], set(chain), 8)


def test_period_that_only_an_unsafe_incremental_reaches_is_shown_and_refused(server, settings, call, client):
    _, incremental = put_chain(server, 10.5, 22.5, version=AFFECTED)
    put_days(server, 22, 29)
    server.enabled = False
    with pytest.raises(ServiceError, match=REFUSAL):
        resolve_time(server, "latest")
    put_base(server, 27.5, version=AFFECTED)
    plans = (
        lambda: plan_recovery(server, at=day(25)),
        lambda: plan_recovery(server, point=drop_table(25.5)),
        lambda: plan_commit(server, 1, lsn(25.5)),
    )
    for plan in plans:
        with pytest.raises(ServiceError, match=REFUSAL):
            plan()
    with pytest.raises(ServiceError, match="outside the recovery window"):
        plan_recovery(server, at=day(20))

    (status,) = call("pitr_status", "main", "--json").objects
    (period,) = status["unsafe_periods"]
    assert (period["start"], period["end"]) == (day(22.5).isoformat(), day(27.5).isoformat())
    assert spans(server) == [(27.5, 30)]
    assert [bool(base["unsafe_because"]) for base in status["base_backups"]] == [False, True, False]
    client.force_login(server.user)
    assert period["reason"] in client.get(reverse("pitr-server", args=[server.pk])).text
    assert period["reason"] in call("pitr_status", "main").out

    assert "unsafe incrementals" not in [finding.title for finding in check_pitr()]
    settings.ALLOW_UNSAFE_INCREMENTALS = True
    assert [plan().base for plan in plans] == [incremental] * 3
    assert "unsafe incrementals" in [finding.title for finding in check_pitr()]


def test_override_uses_a_chain_that_a_drill_found_wrong_only_as_a_last_resort(server, settings):
    full, wrong, _ = put_chain(server, 24.5, 26.5, 27.5)
    files = put_days(server, 24, 29)
    set_manifest(wrong, failed_drill=str(uuid4()))
    settings.ALLOW_UNSAFE_INCREMENTALS = True
    assert plan_recovery(server, at=day(29)).base == full
    files[25].delete()
    assert plan_recovery(server, at=day(29)).base == wrong
    settings.ALLOW_UNSAFE_INCREMENTALS = False
    with pytest.raises(ServiceError, match="a drill found that its chain differs"):
        plan_recovery(server, at=day(29))


def test_incrementals_are_resumed_on_the_page_and_through_the_api(server, client):
    client.force_login(server.user)
    for resume in (
        lambda: client.post(reverse("pitr-resume", args=[server.pk])),
        lambda: client_for(server.user).post("/pitr/servers/main/resume-incrementals"),
    ):
        QueuedJob.objects.all().delete()
        PitrServer.objects.update(incrementals_stopped_by=uuid4())
        assert fire("next_incremental_at") == []
        resume()
        assert fire("next_incremental_at") == ["incremental"]


def test_verify_saves_the_mark_of_a_failed_drill_in_the_storage_and_never_removes_it(server, call):
    _, wrong = put_chain(server, 27.5, 28.5)
    put_days(server, 27, 29)
    for mark in ({"failed_drill": str(uuid4())}, {}):
        set_manifest(wrong, **mark)
        call("verify", "--all")
        assert "failed_drill" in stored.path_of(server, f"{wrong.backup.storage_key}.json").read_text()
