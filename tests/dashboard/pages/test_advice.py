"""Advice fits its cause, and following it works."""

from __future__ import annotations

import html
import re
import shlex
import subprocess
import uuid
from pathlib import Path

import psycopg
import pytest
from django.urls import reverse

from jobs.catalog.encryption import set_encryption
from jobs.models import BackupCopy, Database
from pgbr.crypto import age
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed
from schedules.models import Schedule
from tests import servers
from tests.dashboard.pages.conftest import CONTENT, Belongings, stored_backup
from tests.debian import program

KEY = age.generate_key()


def test_a_role_without_connect_is_given_the_grant_that_lets_it_in(tmp_path: Path) -> None:
    server, name = servers.get(17), f"Shop {uuid.uuid4().hex[:8]}"
    server.create_database(name, servers.RESTORER)
    conninfo = Conninfo.parse(server.url(name, servers.APP))
    with psycopg.connect(server.url(name, servers.RESTORER), autocommit=True) as owner:
        owner.execute(f'REVOKE CONNECT ON DATABASE "{name}" FROM PUBLIC'.encode())
        with pytest.raises(ConnectionFailed) as refusal:
            conninfo.connect(tmp_path, "test")
        assert "pg_read_all_data" not in str(refusal.value)
        owner.execute(str(refusal.value).partition("run: ")[2].encode())
    conninfo.connect(tmp_path, "test").close()
    server.drop_database(name)


@pytest.mark.parametrize("stores_key", [True, False])
def test_pages_promise_a_drill_only_if_the_nightly_schedule_gets_one(
    ada: Belongings, stores_key: bool
) -> None:
    set_encryption(ada.storage, [age.public_key(KEY)], [KEY] if stores_key else [], by=ada.user)
    Database.objects.update(storage=ada.storage)
    urls = [reverse("admin:index"), reverse("admin:jobs_database_overview", args=[ada.database.pk])]
    promises = ["weekly drill" in ada.client.get(url).content.decode() for url in urls]

    ada.client.post(reverse("nightly-schedule", args=[ada.database.pk]))

    assert bool(Schedule.objects.get().drill_days) == stores_key
    assert promises == [stores_key, stores_key]


def test_the_command_on_an_encrypted_backups_page_decrypts_its_download(
    ada: Belongings, tmp_path: Path
) -> None:
    recipients = [age.public_key(KEY)]
    encrypted = age.encrypt_bytes(CONTENT, recipients)
    backup = stored_backup(ada.database, ada.storage, encrypted, manifest={"sealed": recipients})
    stored = Path(ada.storage.folder) / str(backup.storage_key)
    stored.rename(f"{stored}.age")
    backup.storage_key = f"{backup.storage_key}.age"
    backup.save()
    BackupCopy.objects.filter(backup=backup).update(storage_key=backup.storage_key)
    download_url = reverse("download-backup", args=[backup.pk])
    assert download_url not in ada.client.get("/admin/jobs/backupjob/").content.decode()

    page = ada.client.get(reverse("admin:jobs_backupjob_change", args=[backup.pk])).content.decode()
    (command,) = re.findall(r"<code[^>]*>(age .*?)</code>", page)
    download = ada.client.get(download_url)
    name = download["Content-Disposition"].split('"')[1]
    (tmp_path / name).write_bytes(download.getvalue())
    (tmp_path / "KEY_FILE").write_text(KEY)
    subprocess.run(
        [program("age", "age"), *shlex.split(html.unescape(command))[1:]], cwd=tmp_path, check=True
    )

    assert (tmp_path / name.removesuffix(".age")).read_bytes() == CONTENT
