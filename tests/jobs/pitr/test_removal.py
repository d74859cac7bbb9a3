"""No way of removing or moving a database, storage or user abandons a slot or stored WAL."""

from html import unescape
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db import IntegrityError
from django.urls import reverse

from dashboard.accounts.ownership_transfer import TransferBlocked
from dashboard.pages.users.views import delete_account
from dashboard.resources.databases import DATABASES
from dashboard.resources.storages import STORAGES
from jobs.access import tokens
from jobs.catalog.deletion import abandon_deletions
from jobs.errors import Conflict, InvalidValue
from jobs.history.wipe import delete_account_data
from jobs.models import Database, Storage
from jobs.models.pitr import PitrServer
from jobs.pitr.servers import server_for
from jobs.pitr.setup import teardown
from jobs.pitr.setup.connection_changes import reconnect_orphans
from jobs.pitr.setup.enable import PitrSettings, disable, forget
from jobs.pitr.source import slot
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from schedules.pitr_schedules import enable_pitr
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
    unreachable_url,
    with_small_segments,
)
from tests.stored_files import files_in

__all__ = ["call", "server", "shared_source", "source", "storage"]

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def state():
    return PitrServer.objects.values_list("enabled", "database__name", "slot_exists").get()


def test_replication_slot_is_dropped_only_when_the_servers_last_database_is_removed(
    server, source, superuser, user, call
):
    add(superuser, "wiki", source.url("wiki"))
    add(user, "hers", source.url("wiki"))  # Another user's credentials are not used unasked.

    assert "now connects through wiki" in call("delete_database", "shop", "--yes").err
    assert state() == (True, "wiki", True)
    assert "point-in-time recovery" in call("delete_database", "wiki").err
    assert slots(source) == [server.slot_name]
    assert "was dropped" in call("delete_database", "wiki", "--yes").err
    assert (state(), slots(source)) == ((False, None, False), [])


def test_removing_the_pitr_database_shows_the_fix_if_the_next_role_lacks_replication(
    server, source, superuser, call
):
    add(superuser, "wiki", source.url("wiki", "restorer"))
    assert "ALTER ROLE restorer REPLICATION;" in call("delete_database", "shop", "--yes").err


def test_the_slot_is_dropped_even_if_the_database_is_gone_from_the_server(source, storage, superuser):
    database = add(superuser, "gone", source.create_database("gone"))
    enable_pitr(database, PitrSettings(storage=storage), by=superuser)
    source.drop_database("gone")
    DATABASES.delete(database, by=superuser)
    assert slots(source) == []


@pytest.mark.parametrize("way", ["page", "api", "command"])
def test_removing_a_database_shows_the_drop_slot_sql_if_pgbr_cannot_drop_the_slot(
    server, shop, source, superuser, client, call, way
):
    run(source, "ALTER ROLE app NOLOGIN")
    if way == "page":
        client.force_login(superuser)
        url = reverse("admin:jobs_database_delete", args=[shop.pk])
        assert "point-in-time recovery" in client.get(url).text
        said = unescape(client.post(url, {"word": "shop"}, follow=True).text)
    elif way == "api":
        _, secret = tokens.create(superuser, "test", role="admin", by=superuser)
        headers = {"Authorization": f"Bearer {secret}"}
        said = client.delete("/api/v1/databases/shop?confirm=shop", headers=headers).json()["warnings"][-1]
    else:
        said = call("delete_database", "shop", "--yes").err
    assert slot.drop_sql(server.slot_name) in said
    assert state() == (False, None, True)


def test_upkeep_reconnects_or_disables_pitr_after_its_database_record_is_deleted(
    server, shop, source, superuser
):
    wiki = add(superuser, "wiki", source.url("wiki"))
    shop.delete()
    assert (reconnect_orphans(), state()) == (1, (True, "wiki", True))
    wiki.delete()
    assert (reconnect_orphans(), state()) == (1, (False, None, True))
    add(superuser, "again", source.url("wiki"))
    teardown.finish_teardowns()
    assert slots(source) == []


def test_pitr_keeps_its_slot_when_the_url_changes_to_another_address_of_the_server(
    server, shop, source, superuser
):
    DATABASES.update(shop, {"url": other_address(source)}, by=superuser)
    assert (state(), slots(source)) == ((True, "shop", True), [server.slot_name])
    assert server_for(add(superuser, "wiki", source.url("wiki"))) == server


def test_pitr_keeps_its_slot_when_the_url_is_mistyped_and_then_corrected(
    server, shop, source, superuser, call
):
    said = call("edit_database", "shop", "--no-check", "--url", "-", stdin=unreachable_url())
    assert slot.drop_sql(server.slot_name) in said.err
    DATABASES.update(shop, {"url": source.url("shop")}, by=superuser)
    assert (state(), slots(source)) == ((True, "shop", True), [server.slot_name])


def test_pitr_follows_a_url_change_to_a_promoted_standby_but_not_to_a_clone(server, shop, source, superuser):
    with clone_of(source) as clone:
        DATABASES.update(shop, {"url": clone.url("shop")}, by=superuser)
        assert (state(), slots(source), slots(clone)) == ((False, None, False), [], [])

        enable_pitr(
            DATABASES.update(shop, {"url": source.url("shop")}, by=superuser), PitrSettings(), by=superuser
        )
        clone.stop("fast")
        (clone.cluster.data / "standby.signal").touch(0o644)
        clone.start()
        run(clone, "SELECT pg_promote()")
        DATABASES.update(shop, {"url": clone.url("shop")}, by=superuser)
        assert (state(), slots(source)) == ((True, "shop", True), [])
        assert server_for(add(superuser, "wiki", source.url("wiki"))) is None


def test_url_change_by_a_non_superuser_disables_pitr_instead_of_redirecting_it(
    source, storage, superuser, user
):
    hers = add(user, "hers", source.url("shop"))
    enable_pitr(hers, PitrSettings(storage=storage), by=superuser)
    DATABASES.update(hers, {"url": unreachable_url()}, by=user)
    assert (state(), slots(source)) == ((False, None, False), [])


def test_deleting_the_database_owners_data_drops_the_slot_and_keeps_the_wal(source, storage, superuser, user):
    server = enable_pitr(add(user, "hers", source.url("shop")), PitrSettings(storage=storage), by=superuser)
    file = stored.put_wal(with_small_segments(server), 1, 2, 2)
    delete_account_data(user)
    assert (state(), slots(source)) == ((False, None, False), [])
    assert (Path(storage.folder) / file.storage_key).exists()


def test_deleting_the_pitr_owners_data_removes_the_slot_wal_and_base_backups(
    server, source, storage, superuser
):
    Storage.objects.filter(pk=storage.pk).update(user=superuser)
    server.refresh_from_db()
    teardown.unfinished_jobs(server).delete()
    stored.put_wal(with_small_segments(server), 1, 2, 2)
    stored.put_base(server, 1)

    delete_account_data(superuser)

    assert (slots(source), PitrServer.objects.count()) == ([], 0)
    assert not Storage.objects.filter(user=superuser).exists()
    assert not files_in(storage.folder)


def test_storage_cannot_be_deleted_or_moved_until_its_pitr_data_is_deleted_or_abandoned(
    server, storage, superuser, tmp_path, monkeypatch
):
    disable(server, by=superuser)
    with pytest.raises(Conflict, match="point-in-time recovery of 1 server"):
        STORAGES.delete(storage, by=superuser)
    with pytest.raises(InvalidValue, match="location cannot be changed"):
        STORAGES.update(storage, {"directory": str(tmp_path / "moved")}, by=superuser)

    def refuse(*_):
        raise StoreError("The disk is gone.")

    monkeypatch.setattr(LocalStore, "delete", refuse)
    forget(server, by=superuser)
    assert PitrServer.objects.get().error == "The disk is gone."
    abandon_deletions(storage, by=superuser)
    STORAGES.delete(storage, by=superuser)


def test_pitr_server_owner_cannot_be_demoted_or_replaced_by_a_non_superuser(
    server, source, superuser, user, client
):
    boss = User.objects.create_superuser("boss", password="a long password")
    client.force_login(boss)
    demotion = {"username": superuser.username, "role": "admin", "is_active": "on"}
    page = client.post(reverse("admin:auth_user_change", args=[superuser.pk]), demotion)
    assert "owns the point-in-time recovery of shop" in page.text
    with pytest.raises(TransferBlocked, match="Choose a superuser"):
        delete_account(superuser, user, by=boss)

    delete_account(superuser, boss, by=boss)

    assert PitrServer.objects.get().user == Database.objects.get().user == boss
    assert (state(), slots(source)) == ((True, "shop", True), [server.slot_name])


@pytest.fixture
def disabled(superuser, tmp_path):
    """Return a server with stored WAL, which was disabled while its stream was still uploading."""
    server = stored.make_server(superuser, stored.folder_storage(tmp_path / "wal"))
    stored.put_wal(server, 1, 2, 1)
    PitrServer.objects.update(enabled=False, slot_exists=False)
    return server


def test_wal_that_is_stored_during_a_servers_deletion_is_deleted_too(disabled, superuser, monkeypatch):
    def store_last_file(*arguments, original=teardown._delete_unrecorded):
        original(*arguments)
        stored.put_wal(disabled, 2, 3, 2)

    with monkeypatch.context() as patch:
        patch.setattr(teardown, "_delete_unrecorded", store_last_file)
        forget(disabled, by=superuser)
    teardown.finish_teardowns()
    assert not PitrServer.objects.exists()
    assert not files_in(Path(disabled.storage.folder))


def test_wal_that_is_uploaded_after_a_servers_deletion_leaves_no_file(disabled, superuser):
    forget(PitrServer.objects.get(), by=superuser)
    with pytest.raises(IntegrityError):
        stored.put_wal(disabled, 2, 3, 2)
    assert not files_in(Path(disabled.storage.folder))
