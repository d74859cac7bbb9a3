"""Invalid, corrupt, modified and other users' files fail clearly and leave the target unchanged."""

from __future__ import annotations

import io
import os
import tarfile
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest
import zstandard
from django.conf import settings
from django.contrib.auth.models import User

from jobs.catalog.uploads.validation import NotADump, UploadRefused
from jobs.models import BackupCopy, BackupJob, QueuedJob, Upload
from jobs.restore.check import check_restore
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.runtime import scratch
from jobs.services import NotFound
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Failing, Restores
from tests.pgbr.postgres.dumpfiles.archive import forge

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

MARK = b"a row that nobody changes"
PNG = b"\x89PNG\r\n\x1a\n" + bytes(5000)
MYSQL = b"-- MySQL dump 10.13  Distrib 8.0.36\n--\nCREATE TABLE `t` (`a` int);\n"
CUSTOM = {"format": "custom", "compress": "none"}
STREAMED: dict[str, object] = {"jobs": 1}
STAGED: dict[str, object] = {"jobs": 2}
# Streamed and staged restores detect corruption at different points.
WAYS: list[tuple[str, dict[str, object]]] = [("empty", {}), ("replace", STREAMED), ("replace", STAGED)]


@pytest.fixture(scope="module")
def source(make_source: Callable[..., Source]) -> Source:
    return make_source(
        17,
        f"CREATE TABLE orders AS SELECT n, '{MARK.decode()} ' || n AS t FROM generate_series(1, 3000) AS n;"
        "CREATE INDEX ON orders (n); ALTER TABLE orders ADD PRIMARY KEY (n)",
    )


@pytest.fixture
def backup(restores: Restores, source: Source) -> BackupJob:
    return restores.backups.take(source.url, CUSTOM, name="shop")


@pytest.fixture
def artifact(restores: Restores, backup: BackupJob) -> bytes:
    return restores.backups.artifact(backup)


def zipped() -> bytes:
    into = io.BytesIO()
    with zipfile.ZipFile(into, "w") as file:
        file.writestr("shop.sql", "SELECT 1")
        file.writestr("crm.sql", "SELECT 2")
    return into.getvalue()


class Member(NamedTuple):
    name: str
    content: bytes = b""
    link: str = ""


def tar_of(*members: Member) -> bytes:
    into = io.BytesIO()
    with tarfile.open(fileobj=into, mode="w") as tar:
        for member in members:
            info = tarfile.TarInfo(member.name)
            info.size = len(member.content)
            if member.link:
                info.type, info.linkname = tarfile.SYMTYPE, member.link
            tar.addfile(info, io.BytesIO(member.content))
    return into.getvalue()


# Refused at upload ------------------------------------------------------------------------------------


NO_DUMPS = [
    ("shop.zip", zipped(), "may be dumps: shop.sql, crm.sql. Unpack it"),
    ("logo.png", PNG, "PNG image"),
    ("shop.sql", MYSQL, "MySQL"),
    ("shop.dump", PNG, "pgbr restores the output of pg_dump"),
    ("shop.dump", b"", "empty"),
    ("shop.sql.gz", b"\x1f\x8b\x08" + bytes(20), "corrupt"),
    ("shop.tar", tar_of(Member("a.txt", b"a")), "no toc.dat. Its files: a.txt"),
]


def test_upload_that_is_not_a_dump_is_refused_with_its_detected_type_and_not_stored(
    restores: Restores,
) -> None:
    for name, content, words in NO_DUMPS:
        with pytest.raises(UploadRefused, match=words):
            restores.upload(content, name)
    assert not Upload.objects.exists()
    assert restores.backups.files() == set()


def test_upload_with_a_too_new_archive_version_or_a_truncated_toc_is_refused(
    restores: Restores, artifact: bytes
) -> None:
    """The archive's version is in the three bytes after PGDMP."""
    with pytest.raises(NotADump, match=r"version 1\.19.*versions up to 1\.16"):
        restores.upload(artifact[:5] + bytes([1, 19, 0]) + artifact[8:])
    with pytest.raises(NotADump, match="truncated"):
        restores.upload(artifact[:700])


def test_restore_without_a_new_enough_pg_restore_fails_and_says_what_to_install(
    failing: Failing, backup: BackupJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    from tests.jobs.backup.restore_tools import toolset

    monkeypatch.setattr("pgbr.postgres.client.programs.binaries.discover_toolsets", lambda *_: [toolset(15)])
    monkeypatch.setenv("PGBR_CONDA_MIRROR", "file:///nonexistent")
    failing.take(backup, "new", {}, "client tools found: 15", "pgtools install 17")


# Damaged or changed -----------------------------------------------------------------------------


def test_restore_of_a_truncated_archive_fails_and_leaves_the_target_unchanged(
    failing: Failing, artifact: bytes
) -> None:
    cut = failing.restores.upload(artifact[: artifact.index(MARK + b" 1500")])
    for mode, flags in WAYS:
        failing.take(cut, mode, flags, "end of file", "corrupt or truncated", "is unchanged")


def test_restore_of_a_truncated_sql_script_fails_and_leaves_the_target_unchanged(
    failing: Failing, source: Source
) -> None:
    whole = failing.restores.backups.take(source.url, {"format": "plain"}, name="plain")
    script = failing.restores.backups.artifact(whole)
    cut = failing.restores.upload(script[: script.index(MARK + b" 1500")], "shop.sql")
    failing.take(cut, "replace", {}, "truncated", "is unchanged")
    long = zstandard.compress(script + b"".join(b"-- %d\n" % n for n in range(300_000)))
    packed = failing.restores.upload(long[:-40], "shop.sql.zst")
    failing.take(packed, "empty", {}, "truncated", "is unchanged")


def stored(row: BackupJob) -> Path:
    copy = BackupCopy.objects.select_related("storage").get(backup=row)
    return Path(copy.storage.folder or settings.BACKUP_FOLDER, copy.storage_key)


def test_restore_of_a_modified_backup_file_fails_its_checksum_and_changes_nothing(
    failing: Failing, backup: BackupJob
) -> None:
    """The change is inside a row's text, so pg_restore itself would not notice it."""
    path = stored(backup)
    content = path.read_bytes()
    assert content.count(MARK + b" 2999") == 1
    path.write_bytes(content.replace(MARK + b" 2999", MARK.upper() + b" 2999"))
    for mode, flags in WAYS:
        failing.take(
            backup, mode, flags, "checksum mismatch", path.name, "Restore from another", "is unchanged"
        )


def test_restore_of_a_truncated_or_deleted_backup_file_fails_and_changes_nothing(
    failing: Failing, backup: BackupJob
) -> None:
    path = stored(backup)
    os.truncate(path, 5000)
    failing.take(backup, "replace", {}, "has 5000 bytes", path.name, "is unchanged")
    path.unlink()
    backup.copies.update(state="good")
    failing.take(backup, "replace", {}, str(backup.id), "No copy", path.name, "is unchanged")


# Malicious files -----------------------------------------------------------------------------


EVIL = (Member("../evil", b"x"), Member("/tmp/evil", b"x"), Member("1.dat", link="/etc/passwd"))


def test_restore_of_a_tar_with_path_traversal_or_a_symlink_fails_and_changes_nothing(
    failing: Failing, source: Source
) -> None:
    good, name = members(failing, source), failing.target("replace")
    for evil in EVIL:
        upload = failing.restores.upload(tar_of(*good, evil), "shop.tar")
        failing.take(upload, "replace", {}, evil.name, "not unpacked", "is unchanged", name=name)
    assert not list(failing.restores.backups.root.rglob("evil"))


def members(failing: Failing, source: Source) -> list[Member]:
    flags = {"format": "directory", "compress": "none"}
    row = failing.restores.backups.take(source.url, flags, name="folder")
    with tarfile.open(fileobj=io.BytesIO(failing.restores.backups.artifact(row))) as tar:
        return [Member(info.name, tar.extractfile(info).read()) for info in tar]  # type: ignore[union-attr]


class SmallDisk:
    """Fakes a disk that has `size` bytes free above pgbr's reserve, minus the temporary files."""

    def __init__(self, scratch: Path, size: int) -> None:
        self.scratch, self.size, self.most = scratch, size, 0

    def __call__(self, _: Path) -> object:
        used = sum(path.stat().st_size for path in self.scratch.rglob("*") if path.is_file())
        self.most = max(self.most, used)
        return type("Usage", (), {"free": scratch.RESERVE_BYTES + self.size - used})()


def test_restore_of_a_decompression_bomb_fails_before_the_disk_is_full(
    failing: Failing, source: Source, artifact: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some kilobytes that unpack to 200 MB."""
    zeros, disk = bytes(200 << 20), SmallDisk(failing.restores.backups.root / "scratch", 64 << 20)
    bombs = (artifact + zeros, tar_of(*members(failing, source), Member("9999.dat", zeros)))
    in_place = STAGED | {"clean": True}  # For a temporary database, the archive would be streamed instead.
    packed = [zstandard.compress(content, 1) for content in bombs]
    for content in [*packed, forge.zipped([("shop.dump.zst", packed[0])])]:
        upload = failing.restores.upload(content, "shop.zst")
        assert (upload.size or 0) < 1 << 20
        with monkeypatch.context() as patch:
            patch.setattr("shutil.disk_usage", disk)
            failing.take(upload, "existing", in_place, "does not fit", "Free up space", "is unchanged")
        assert 0 < disk.most < 64 << 20


def test_restore_on_a_full_disk_reports_0_bytes_free_instead_of_a_negative_size(
    failing: Failing, source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The free space is below pgbr's reserve, so the difference would be negative."""
    upload = failing.restores.upload(tar_of(*members(failing, source)), "shop.tar")
    full = SmallDisk(failing.restores.backups.root / "scratch", -scratch.RESERVE_BYTES)
    monkeypatch.setattr("shutil.disk_usage", full)
    failing.take(upload, "replace", {}, "and 0 B is free", "Free up space")


def test_limit_of_pgbr_home_stops_a_staged_restore_but_not_the_web_servers_check(
    failing: Failing, source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    upload = failing.restores.upload(tar_of(*members(failing, source)), "shop.tar")
    monkeypatch.setattr(settings, "PGBR_HOME", settings.SCRATCH_FOLDER.parent)
    monkeypatch.setattr(settings, "PGBR_HOME_MAX_BYTES", scratch.RESERVE_BYTES, raising=False)
    row = failing.take(upload, "replace", {}, "Not enough disk space", "and 0 B is free")
    order = RestoreOrder(row.database, "new", "elsewhere", upload=upload)
    assert not check_restore(order, by=upload.user).stops


# Other users' files --------------------------------------------------------------------------------


def test_restore_from_another_users_upload_or_a_deleted_upload_fails(
    restores: Restores, failing: Failing, artifact: bytes, other_user: User
) -> None:
    from jobs.catalog.uploads.store import receive_upload

    upload = receive_upload(other_user, "shop.dump", iter([artifact]), len(artifact))
    name = failing.target("replace")
    at = restores.at(failing.server, name)
    order = RestoreOrder(at, "replace", name, {}, upload=upload)
    with pytest.raises(NotFound, match=str(upload.id)):
        enqueue_restore(order, by=restores.backups.user)
    own = restores.upload(artifact)
    job_id = enqueue_restore(RestoreOrder(at, "replace", name, {}, upload=own), by=restores.backups.user)
    job = QueuedJob.objects.get(id=job_id)
    QueuedJob.objects.filter(id=job_id).update(payload=job.payload | {"upload_id": str(upload.id)})
    failing.require(restores.finish(job_id), str(upload.id), "no longer exists")
    own = restores.upload(artifact)
    job_id = restores.order(at, own, "replace", name)
    Upload.objects.filter(id=own.id).delete()
    failing.require(restores.finish(job_id), str(own.id), "Upload the file again")
