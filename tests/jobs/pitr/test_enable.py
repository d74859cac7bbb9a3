"""Enabling, disabling and scheduling, through the services, the commands and configuration files."""

import json
import re
import shlex
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import pytest
from django.utils import timezone

from jobs.connections.conninfo import conninfo_for
from jobs.errors import Conflict, Forbidden, NotFound
from jobs.models import ActivityEvent, BackupCopy, BackupJob, Database, QueuedJob, Storage
from jobs.models.instance import Instance
from jobs.models.pitr import PitrServer, WalFile
from jobs.pitr.importing.importer import import_servers
from jobs.pitr.retention import effective_keep_days
from jobs.pitr.servers import databases_on, find_server, server_for
from jobs.pitr.setup import preflight, teardown
from jobs.pitr.setup.enable import PitrSettings, activate, disable, forget
from jobs.pitr.setup.preflight import PreflightFailed
from jobs.pitr.source import slot
from jobs.pitr.windows import windows_of
from pgbr.postgres.client.errors import QueryFailed
from pgbr.storage.base import StoreError
from pgbr.util.text import format_limit
from schedules.pitr_schedules import enable_pitr, fire_due
from tests import stored_files
from tests.dashboard.config.conftest import apply
from tests.dashboard.management.conftest import call
from tests.jobs.pitr import stored
from tests.jobs.pitr.enabling import (
    add,
    clone_of,
    other_address,
    run,
    server,
    shared_source,
    slots,
    source,
    storage,
    with_small_segments,
)
from tests.jobs.pitr.streaming import run_base_backups, streaming
from tests.workers import CHECKOUT

__all__ = ["apply", "call", "server", "shared_source", "source", "storage"]

pytestmark = pytest.mark.slow
FILE = '[databases.shop]\nurl = { env = "SHOP_URL" }\n'


def queued(queue="backup"):
    return QueuedJob.objects.filter(queue=queue, status="pending").count()


def files_in(storage):
    return [path.name for path in stored_files.files_in(storage.folder)]


def test_enabling_pitr_creates_the_slot_and_server_json_and_queues_a_base_backup(server, source, storage):
    described = json.loads((Path(storage.folder) / server.folder / "server.json").read_text())

    assert slots(source) == [server.slot_name]
    assert [server.system_identifier] == run(
        source, "SELECT system_identifier::text FROM pg_control_system()"
    )
    assert (described["id"], described["system_identifier"]) == (str(server.pk), server.system_identifier)
    assert (server.slot_exists, server.leased_until, queued()) == (True, None, 1)
    assert server.next_base_backup_at > timezone.now() < server.next_drill_at
    assert ActivityEvent.objects.filter(action="enable", object_name="shop").count() == 1


def test_a_slot_retains_wal_until_it_is_advanced(server, shop, source):
    run(source, "CHECKPOINT", "SELECT pg_switch_wal()")
    with slot.session(conninfo_for(shop)) as conn:
        before = slot.state(conn, server.slot_name)
        slot.advance(conn, server.slot_name, before.current_lsn)
        slot.advance(conn, server.slot_name, before.restart_lsn)
        after = slot.state(conn, server.slot_name)
    assert before.retained_bytes > 0
    assert (after.restart_lsn, after.is_lost) == (before.current_lsn, False)


def test_enabling_pitr_through_several_databases_of_one_server_creates_one_slot(
    server, source, superuser, user, call
):
    wiki = add(user, "wiki", source.url("wiki").replace("127.0.0.1", "localhost"))
    alias = add(superuser, "alias", other_address(source))
    assert call("enable_pitr", "wiki", "--keep-days", "30").code == 0
    assert server_for(alias) is None

    assert call("enable_pitr", "alias", "--no-drills").code == 0

    only = PitrServer.objects.get()
    assert (only.keep_days, only.drill_cron, only.next_drill_at) == (30, "", None)
    assert server_for(wiki) == server_for(alias) == find_server("wiki", superuser) == server
    assert [each.name for each in databases_on(only)] == ["alias", "shop", "wiki"]
    assert (slots(source), queued()) == ([server.slot_name], 1)


def test_cloned_cluster_at_another_address_gets_its_own_pitr_server_and_slot(
    server, source, storage, superuser
):
    with clone_of(source) as clone:
        copy = add(superuser, "copy", clone.url("shop"))
        assert server_for(copy) is None
        other = enable_pitr(copy, PitrSettings(storage=storage), by=superuser)
        assert other.system_identifier == server.system_identifier
        assert other.folder != server.folder
        assert other.slot_name in slots(clone)
    assert slots(source) == [server.slot_name]


def test_second_pgbr_instance_uses_its_own_slot_even_for_an_imported_pitr_server(
    server, shop, source, superuser
):
    PitrServer.objects.update(enabled=False, slot_exists=False, database=None)
    Instance.objects.update(key=uuid4())

    second = enable_pitr(shop, PitrSettings(), by=superuser)

    assert second.folder != server.folder
    assert disable(second, by=superuser) == ""
    assert slots(source) == [server.slot_name]


def test_reenabling_pitr_reuses_the_same_server_record_storage_and_settings(server, source, call):
    PitrServer.objects.update(keep_days=30)
    assert "slot is gone" in call("disable_pitr", "shop").out
    assert (slots(source), queued()) == ([], 0)

    (said,) = call("enable_pitr", "shop", "--json").objects

    assert (said["id"], said["keep_days"], said["storage"]) == (str(server.pk), 30, server.storage.name)
    assert (slots(source), queued()) == ([server.slot_name], 1)


def test_uninstall_steps_drop_the_slot_before_they_stop_pgbr(server, source, call):
    section = (CHECKOUT / "docs" / "install.md").read_text().partition("# Uninstall\n")[2]
    steps = section[: section.index("systemctl disable")]
    assert slots(source) == [server.slot_name]

    for line in re.findall(r"^ {8}pgbr (.+)", steps, re.MULTILINE):
        said = call(*shlex.split(line))
        assert said.code == 0, said.err

    assert slots(source) == []


def test_reenabling_pitr_with_fewer_days_starts_a_grace_period(server, call):
    call("disable_pitr", "shop")

    assert call("enable_pitr", "shop", "--keep-days", "2").code == 0

    server.refresh_from_db()
    assert (server.keep_days, effective_keep_days(server)) == (2, 7)


@pytest.mark.parametrize("change", ["storage", "rebuilt", "rewound"])
def test_reenabling_pitr_after_a_rebuild_rewind_or_storage_change_uses_a_new_directory(
    server, shop, superuser, tmp_path, change
):
    disable(server, by=superuser)
    settings = PitrSettings(storage=stored.folder_storage(tmp_path, "new") if change == "storage" else None)
    if change == "rebuilt":
        PitrServer.objects.update(system_identifier="1")
    if change == "rewound":
        stored.put_wal(with_small_segments(server), 50000, 50001, 1)

    new = enable_pitr(shop, settings, by=superuser)

    server.refresh_from_db()
    assert new.folder != server.folder
    assert (find_server("shop", superuser), server.enabled) == (new, False)
    assert server.name.startswith("shop-until-")


def test_failure_while_enabling_pitr_leaves_no_server_slot_or_file(
    shop, source, storage, superuser, tmp_path, monkeypatch
):
    (tmp_path / "file").touch()
    broken = Storage.objects.create(name="broken", kind="folder", folder=str(tmp_path / "file"))
    with pytest.raises(StoreError):
        enable_pitr(shop, PitrSettings(storage=broken), by=superuser)
    monkeypatch.setattr(slot, "CREATE", "SELECT 1 / 0, %s::text")
    with pytest.raises(QueryFailed):
        enable_pitr(shop, PitrSettings(storage=storage), by=superuser)
    assert (PitrServer.objects.count(), slots(source), files_in(storage)) == (0, [], [])


def test_only_superusers_may_enable_disable_delete_or_look_up_pitr_servers(server, shop, source, user, call):
    add(user, "mine", source.url("wiki"))
    for attempt in (
        lambda: enable_pitr(shop, PitrSettings(), by=user),
        lambda: disable(server, by=user),
        lambda: forget(server, by=user),
        lambda: find_server("shop", user),
    ):
        with pytest.raises(Forbidden):
            attempt()
    said = call("enable_pitr", "mine", "--check", "--user", user.username)
    assert (said.code, said.out) == (2, "")


def test_enable_pitr_refuses_invalid_options_by_name_and_changes_nothing(
    server, superuser, user, tmp_path, call
):
    Storage.objects.filter(pk=stored.folder_storage(tmp_path, "hers").pk).update(user=user)
    stored.folder_storage(tmp_path, "second")
    for option, value in (
        ("--keep-days", "0"),
        ("--keep-days", "9" * 30),
        ("--storage", "hers"),
        ("--storage", "second"),
        ("--storage", "\0"),
        ("--base-backup-cron", ""),
        ("--drill-cron", "61 * * * *"),
        ("--timezone", "Mars/Base"),
        ("--max-retained-wal", "1MB"),
        ("--max-retained-wal", "much"),
    ):
        said = call("enable_pitr", "shop", option, value)
        assert said.code == 2
        assert said.err.startswith((f"{option}: ", f"{option} is out of range"))
    for name in ("nothing", "a\0b", "\udcff"):
        assert call("enable_pitr", name).code == call("disable_pitr", name).code == 2
    assert PitrSettings.of(PitrServer.objects.get()) == PitrSettings.of(server)


def test_enable_pitr_check_reports_blockers_and_creates_no_server_or_slot(shop, source, call):
    assert call("enable_pitr", "shop", "--check").code == 0
    run(source, "ALTER ROLE app NOREPLICATION")
    said = call("enable_pitr", "shop", "--check", "--json")
    assert (said.code, said.objects[0]["level"]) == (2, "stop")
    assert "ALTER ROLE app REPLICATION;" in call("enable_pitr", "shop").err
    assert (PitrServer.objects.count(), slots(source)) == (0, [])


def test_a_slot_that_cannot_be_dropped_is_reported_and_dropped_later(server, source, superuser, call):
    run(source, "ALTER ROLE app NOLOGIN")
    assert slot.drop_sql(server.slot_name) in call("disable_pitr", "shop").out
    with pytest.raises(Conflict, match="may still exist"):
        forget(server, by=superuser)
    run(source, "ALTER ROLE app LOGIN")

    assert teardown.finish_teardowns() == 1

    assert (slots(source), PitrServer.objects.get().slot_exists) == ([], False)


def test_disable_pitr_with_slot_dropped_stops_asking_to_drop_the_slot(server, call):
    Database.objects.all().delete()
    assert call("disable_pitr", "shop", "--json").objects[0]["drop_slot_sql"]
    assert call("disable_pitr", "shop", "--json", "--slot-dropped").objects[0]["drop_slot_sql"] is None


def test_disable_pitr_with_delete_data_removes_all_wal_and_base_backups(
    server, storage, superuser, call, monkeypatch
):
    stored.put_days(with_small_segments(server), 1, 2)
    stored.put_base(server, 1.5)
    stored.put_history(server, 2, (1, 2.5))
    (Path(storage.folder) / server.folder / "wal" / "left-by-a-crash.zst").touch()
    with pytest.raises(Conflict, match="Disable it first"):
        forget(server, by=superuser)
    assert call("disable_pitr", "shop", "--delete-data").code == 2
    monkeypatch.setattr(teardown, "REQUEST_SECONDS", -1)

    assert "A worker will finish" in call("disable_pitr", "shop", "--delete-data", "--yes").out
    assert stored.spans(server) == []
    teardown.finish_teardowns()

    assert files_in(storage) == []
    assert not WalFile.objects.exists()
    assert not BackupJob.objects.filter(status="completed").exists()
    with pytest.raises(NotFound):
        find_server("shop", superuser)


def test_pitr_schedules_fire_once_and_drills_wait_for_a_base_backup(server):
    QueuedJob.objects.all().delete()
    assert fire_due() == 0
    past = timezone.now() - timedelta(days=30)
    PitrServer.objects.update(next_base_backup_at=past, next_drill_at=past)
    assert (fire_due(), fire_due(), queued(), queued("restore")) == (1, 0, 1, 0)

    stored.put_base(server, 1.5)
    PitrServer.objects.update(next_base_backup_at=None, next_drill_at=past)
    assert (fire_due(), fire_due(), queued("restore")) == (1, 0, 1)
    assert PitrServer.objects.get().next_base_backup_at == server.next_base_backup_at


@pytest.mark.django_db(transaction=True)
def test_config_file_enables_pitr_without_connecting_and_prune_disables_it(
    source, storage, superuser, apply, call, monkeypatch
):
    monkeypatch.setenv("SHOP_URL", source.url("shop"))
    text = FILE + f'[pitr.main]\ndatabase = "shop"\nstorage = "{storage.name}"\nmax_retained_wal = "2GB"\n'
    assert "+ pitr.main" in apply(text).out
    server = PitrServer.objects.get(name="main", managed_by="pgbr.toml", max_retained_bytes=2 * 10**9)
    assert (server.system_identifier, slots(source), files_in(storage)) == ("", [], [])
    assert "No changes" in apply(text).out
    exported = text.removeprefix(FILE) + 'incremental_cron = "0 2 * * 1-6"\nkeep_days = 7\n'
    assert exported in call("export_config").out

    run(source, "ALTER ROLE app NOREPLICATION")
    with pytest.raises(PreflightFailed):
        activate(server)
    run(source, "ALTER ROLE app REPLICATION")
    activate(server)
    assert (server.major, slots(source), queued()) == (17, [server.slot_name], 1)

    assert "keep_days: 7 -> 14" in apply(text + "keep_days = 14\n").out
    assert "already has point-in-time recovery" in apply(text + "[pitr.shop]\n").err
    assert "pitr.main.drill_cron" in apply(text + 'drill_cron = "x"\n').err
    assert "pitr.main is no longer in the file" in apply(FILE).out
    assert "- pitr.main" in apply(FILE, "--prune", "--dry-run").out
    assert slots(source) == [server.slot_name]
    assert "was dropped" in apply(FILE, "--prune").err
    assert (slots(source), PitrServer.objects.get().enabled) == ([], False)


@pytest.mark.django_db(transaction=True)
def test_wal_receiver_activates_pitr_and_windows_survive_disabling_and_an_import(shop, storage, superuser):
    server = enable_pitr(shop, PitrSettings(storage=storage), by=superuser, connect=False)
    with streaming(server) as streamer:
        streamer.step()
        run_base_backups(streamer)
        streamer.catch_up()
    assert disable(server, by=superuser) == ""
    (window,) = windows_of(server)

    enable_pitr(shop, PitrSettings(), by=superuser)
    with streaming(server) as streamer:
        run_base_backups(streamer)
        moment = streamer.catch_up()
    disable(server, by=superuser)
    windows = windows_of(server)
    assert windows[0].start == window.start
    assert moment in windows[-1]

    BackupCopy.objects.all().delete()
    BackupJob.objects.all().delete()
    server.delete()
    import_servers(storage, by=superuser)
    imported = find_server("shop", superuser)
    assert server_for(shop) == imported
    assert windows_of(imported)[0].start == window.start
    forget(imported, by=superuser)
    assert files_in(storage) == []


def test_config_file_applied_by_a_non_superuser_cannot_enable_pitr(user, superuser, apply):
    said = apply(FILE + "[pitr.shop]\n", "--user", user.username)
    assert (said.code, "requires a pgbr superuser" in said.err) == (2, True)


@pytest.mark.parametrize(
    ("majors_ago", "stored_lsn", "earlier_address", "is_gone"),
    [(1, 1, "", True), (0, 1, "", False), (1, 2**50, "", False), (1, 1, ",old.invalid:5432", False)],
)
def test_only_an_upgraded_cluster_ends_the_warning_about_the_slot(
    server, source, call, majors_ago, stored_lsn, earlier_address, is_gone
):
    run(source, slot.drop_sql(server.slot_name))
    PitrServer.objects.update(system_identifier="1", major=source.major - majors_ago)
    PitrServer.objects.update(address=server.address + earlier_address)
    stored.put_days(server, 16, 16)
    WalFile.objects.update(start_lsn=0, end_lsn=stored_lsn)

    said = call("disable_pitr", "shop")

    assert ("could not be dropped" not in said.out) == is_gone
    assert PitrServer.objects.get().slot_exists != is_gone


def test_enabling_shows_the_lower_slot_limit_and_warns_only_of_requested_incrementals(
    shop, source, storage, call, monkeypatch
):
    skipped = preflight.SkippedIncrementals("warn", "Incrementals can lose rows")
    monkeypatch.setattr(preflight, "_incrementals", lambda *_: [skipped])
    (limit,) = run(source, "SELECT pg_size_bytes(current_setting('max_slot_wal_keep_size'))")

    said = call("enable_pitr", "shop", "--max-retained-wal=1TB")

    assert f"given up above {format_limit(limit)} of WAL" in said.out
    assert "lose rows" not in said.out + said.err
    assert "only full ones" in said.out
    call("disable_pitr", "shop")
    assert "lose rows" in call("enable_pitr", "shop", "--incremental-cron=0 3 * * *").err
