"""Backups, restores, copies, deletion, import and point-in-time recovery through a real SFTP server."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest
from django.contrib.auth.models import User

from dashboard.health.doctor.connectivity import check_ssh_client, check_storages
from jobs.access.secrets import encrypt
from jobs.catalog import deletion
from jobs.catalog.copier.task import copy_due
from jobs.catalog.storages import default_storage
from jobs.catalog.sweep.task import sweep_storage
from jobs.databases.registration import register
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from pgbr.crypto import age
from pgbr.storage.sftp.pool import POOL
from tests import sample, servers
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.backup.conftest import backups as backups
from tests.jobs.backup.conftest import tool_folders as tool_folders
from tests.jobs.catalog.copier.conftest import objects, planned
from tests.jobs.catalog.importing.conftest import Lose
from tests.jobs.catalog.importing.conftest import disaster as disaster
from tests.jobs.catalog.importing.conftest import root as root
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streamed import assert_wal_waits_for_the_disk
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.restore.conftest import Restores, completed
from tests.jobs.restore.conftest import restores as restores
from tests.sshd import Sshd

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
TABLE = "CREATE TABLE numbers AS SELECT n, md5(n::text) FROM generate_series(1, 50000) n"


@pytest.fixture
def nas(call: Call, root: User, sftp_server: Sshd) -> Iterator[Storage]:
    login = ("--ssh", sftp_server.address, "--ssh-host-key", sftp_server.host_key, "--ssh-key-file", "-")
    where = ("--directory", f"~/{uuid4().hex}/dumps", "--prefix", "pg")
    said = call("add_storage", "nas", *login, *where, stdin=sftp_server.private_key.replace("\n", "\r\n"))
    assert "It can store backups" in said.out, said.err
    yield Storage.objects.get(name="nas")
    POOL.close_idle()


@pytest.fixture
def numbers() -> Iterator[Source]:
    server, name = servers.get(17), f"sftp_{uuid4().hex[:8]}"
    yield Source(server, name, sample.make(server, name, TABLE))
    server.drop_database(name)


def files(server: Sshd, storage: Storage) -> list[Path]:
    return sorted(path for path in (server.home / storage.folder).rglob("*") if path.is_file())


def test_following_the_advice_of_doctor_repairs_a_storage(
    call: Call, nas: Storage, sftp_server: Sshd
) -> None:
    def remedy(**changes: str) -> str:
        Storage.objects.filter(pk=nas.pk).update(**changes)
        return next(each.remedy for each in check_storages() if each.title == "storage 'nas'")

    def edit_command(advice: str) -> list[str]:
        return shlex.split(re.findall(r"(storage edit .*?)`", advice)[0])

    assert [each.title for each in check_ssh_client()] == ["SSH client"]
    assert call(*edit_command(remedy(sealed_secret="damaged")), "--generate-ssh-key").code == 0
    sftp_server.authorize(remedy().rpartition(": ")[2])
    assert remedy() == ""
    refused = call(*edit_command(remedy(ssh_host_key=f"SHA256:{'A' * 43}")))
    assert f"pass --ssh-host-key {sftp_server.host_key}" in refused.err
    (sftp_server.home / nas.folder / nas.prefix).chmod(0o500)
    assert f"rename and delete files in {nas.folder}" in remedy(ssh_host_key=sftp_server.host_key)
    (sftp_server.home / nas.folder / nas.prefix).chmod(0o700)
    assert "--ssh-password-file -" in remedy(sealed_secret=encrypt("wrong"))


def test_an_encrypted_backup_is_imported_restored_and_deleted(
    call: Call, backups: Backups, restores: Restores, nas: Storage, numbers: Source, disaster: Lose,
    sftp_server: Sshd,
) -> None:  # fmt: skip
    assert call("encrypt_storage", "nas", "--key-file", "-", "--keep", stdin=age.generate_key()).code == 0
    nas.refresh_from_db()
    backups.assert_whole(backups.take(numbers.url, {}, nas))
    assert files(sftp_server, nas)[0].read_bytes().startswith(b"age-encryption.org")
    disaster()
    assert "Imported 1 backup" in call("import_storage", "nas").out
    backup, name = BackupJob.objects.get(), restores.name()
    completed(restores.take(restores.at(numbers.server, name), backup, "new", name))
    with psycopg.connect(numbers.server.superuser_url(name)) as conn:
        assert conn.execute("SELECT count(*) FROM numbers").fetchone() == (50000,)
    deletion.mark_backup(backup)
    assert deletion.delete_due() == 1
    assert files(sftp_server, nas) == []


def test_backups_are_copied_to_and_from_sftp_and_a_scan_finds_a_missing_file(
    backups: Backups, nas: Storage, numbers: Source, sftp_server: Sshd
) -> None:
    database, local = backups.register(numbers.url), default_storage()
    there = planned(backups.of(database, {}, local), nas)
    planned(backups.of(database, {"format": "plain"}, nas), local)
    assert copy_due() == 2
    assert [copy.state for copy in BackupCopy.objects.all()] == ["good"] * 4
    assert objects(nas) == {f"pg/{key}" for key in objects(local)}
    (sftp_server.home / nas.folder / there.storage_key).unlink()
    sweep_storage(nas)
    assert BackupCopy.objects.get(state="failed").id == there.id


def test_wal_is_archived_to_sftp_without_new_logins_and_point_in_time_recovery_works(
    root: User, nas: Storage, sftp_server: Sshd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pgbr.storage.sftp.pool.IDLE_SECONDS", 600)
    with sources.started() as start:
        source = start(17)
        shop = register(root, "shop", source.url(sources.SHOP, servers.APP), by=root)
        with (
            streaming(protect(shop, root, storage=nas)) as streamer,
            psycopg.connect(source.url(sources.SHOP), autocommit=True) as conn,
        ):
            logins = sftp_server.log.count("Accepted publickey")
            conn.execute(TABLE)
            moment = streamer.catch_up()
            conn.execute("DROP TABLE numbers")
            streamer.catch_up()
            assert sftp_server.log.count("Accepted publickey") == logins
            assert_wal_waits_for_the_disk(streamer, source, sftp_server.home / nas.folder)
        assert sum(path.parent.name == "wal" for path in files(sftp_server, nas)) >= 2
        enqueue_recovery(
            RecoveryOrder(streamer.server, sources.SHOP, moment, None, shop, "new", "copy"), by=root
        )
        complete_queued()
        with psycopg.connect(source.url("copy")) as conn:
            assert conn.execute("SELECT count(*) FROM numbers").fetchone() == (50000,)
