"""The commands of docs/rclone.md, in front of a WebDAV server and an FTP server.

Each remote is a second rclone process that serves a directory, which the tests inspect.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID, uuid4

import psycopg
import pytest
from pytest_django.fixtures import Settings

from jobs.catalog.copies import sweep_unfinished
from jobs.catalog.storages import store_for
from jobs.models import BackupCopy, BackupJob, Storage
from pgbr.postgres.servers import conda
from pgbr.postgres.servers.free_port import free_port
from pgbr.storage.base import AlreadyExists, StoreError
from pgbr.storage.sftp.pool import POOL
from pgbr.storage.sftp.store import SftpStore
from pgbr.util.ssh.keys import generate_private_key
from tests import sample, servers
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.documents.pages import blocks, follow
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.backup.conftest import backups as backups
from tests.jobs.backup.conftest import tool_folders as tool_folders
from tests.jobs.catalog.importing.conftest import root as root
from tests.jobs.restore.conftest import Restores, completed
from tests.jobs.restore.conftest import restores as restores
from tests.pgbr.storage.stores import sha
from tests.waiting import until
from tests.workers import CHECKOUT

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
VERSION = (1, 73)
DOCUMENTED_PORT = "2022"
PASSWORD = "secret-of-the-remote"
# The dump has 10 MB, which is more than pgbr sends without a confirmation.
TABLE = "CREATE TABLE numbers AS SELECT n, repeat(md5(n::text), 30) AS text FROM generate_series(1, 10000) n"
CHECKSUM = "SELECT count(*), md5(string_agg(n || text, '' ORDER BY n)) FROM numbers"


class Server:
    """A shell command that listens on a port of 127.0.0.1."""

    def __init__(self, command: str, port: int, folder: Path, environment: dict[str, str]) -> None:
        self.command, self.port, self.folder, self.environment = command, port, folder, environment
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, options: str = "") -> None:
        script = f"exec {self.command.strip()} {options}"
        process = subprocess.Popen(["bash", "-c", script], cwd=self.folder, env=self.environment)
        self._process = process

        def listens() -> bool:
            assert process.poll() is None, script
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        until(listens, f"rclone listens on port {self.port}")

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()


@dataclass
class Recipe:
    """The result of the page's steps. `directory` is where the remote keeps the storage's files."""

    remote: Server
    gateway: Server
    storage: Storage
    directory: Path

    def files(self, pattern: str = "*") -> set[Path]:
        return {path for path in self.directory.rglob(pattern) if path.is_file()}

    def restart_gateway(self) -> None:
        self.gateway.kill()
        self.gateway.start()


def rclone_environment(protocol: str, port: int, home: Path) -> dict[str, str]:
    """Return an environment with rclone on the PATH, and with the settings of the remote named `remote`."""
    programs = conda.ensure(servers.cache(), "rclone", *VERSION).bin
    environment = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(home)}
    return environment | {
        "RCLONE_CONFIG_REMOTE_TYPE": protocol,
        "RCLONE_CONFIG_REMOTE_URL": f"http://127.0.0.1:{port}",  # for WebDAV
        "RCLONE_CONFIG_REMOTE_HOST": "127.0.0.1",  # for FTP
        "RCLONE_CONFIG_REMOTE_PORT": str(port),
        "RCLONE_CONFIG_REMOTE_USER": "pgbr",
        "RCLONE_CONFIG_REMOTE_PASS": follow(f"rclone obscure {PASSWORD}", home, environment).strip(),
        "RCLONE_LOW_LEVEL_RETRIES": "1",  # By default, rclone retries a stopped remote for minutes.
    }


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture(params=["webdav", "ftp"])
def recipe(
    request: pytest.FixtureRequest, call: Call, backups: Backups, root: object, tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch, cleanup: ExitStack,
) -> Recipe:  # fmt: skip
    generate_keys, serve, add_storage = blocks(CHECKOUT / "docs/rclone.md")
    home, served = tmp_path / "gateway", tmp_path / "remote"
    home.mkdir()
    served.mkdir()
    monkeypatch.chdir(home)

    port = free_port()
    environment = rclone_environment(request.param, port, home)
    command = f"rclone serve {request.param} . --addr 127.0.0.1:{port} --user pgbr --pass {PASSWORD}"
    remote = Server(f"{command} --dir-cache-time 1s", port, served, environment)
    cleanup.callback(remote.kill)
    remote.start()

    port = free_port()
    gateway = Server(serve.replace(DOCUMENTED_PORT, str(port)), port, home, environment)
    cleanup.callback(gateway.kill)
    follow(generate_keys, home, environment)
    gateway.start()

    # The shell only expands the arguments, so that pgbr can run in this process.
    print_arguments = 'pgbr() { printf "%s\\n" "$@"; }\n'
    arguments = follow(print_arguments + add_storage.replace(DOCUMENTED_PORT, str(port)), home, environment)
    cleanup.callback(POOL.close_idle)
    said = call(*arguments.splitlines())
    assert "It can store backups" in said.out, said.err
    return Recipe(remote, gateway, Storage.objects.get(name="remote"), served / "pgbr/backups")


@pytest.fixture(scope="module")
def numbers() -> Iterator[Source]:
    server, name = servers.get(17), f"rclone_{uuid4().hex[:8]}"
    yield Source(server, name, sample.make(server, name, TABLE))
    server.drop_database(name)


def checksum(server: servers.TestServer, database: str) -> object:
    with psycopg.connect(server.superuser_url(database)) as conn:
        return conn.execute(CHECKSUM).fetchone()


def test_backup_retention_and_restore_work_through_the_rclone_recipe(
    recipe: Recipe, call: Call, backups: Backups, restores: Restores, numbers: Source, settings: Settings
) -> None:
    settings.TRASH_DAYS = 0
    backups.register(numbers.url, "shop")
    plan = ("--database", "shop", "--cron", "0 0 29 2 *", "--storage", "remote", "--keep-last", "1")
    said = call("schedule", "add", "nightly", *plan, "--compress", "none")
    assert said.code == 0, said.err

    def back_up() -> BackupJob:
        (job,) = call("schedule", "run", "nightly", "--json").objects
        backup = backups.finish(UUID(job["id"]))
        assert backup.status == "completed", backup.error
        assert sha((recipe.directory / str(backup.storage_key)).read_bytes()) == backup.sha256
        return backup

    back_up()
    expired = recipe.files()
    newest = back_up()
    kept = recipe.files() - expired
    assert call("schedule", "prune").code == 0
    assert recipe.files() == kept

    recipe.restart_gateway()  # The host key must stay the same.
    name = restores.name()
    completed(restores.take(restores.at(numbers.server, name), newest, "new", name))
    assert checksum(numbers.server, name) == checksum(numbers.server, numbers.name)


def test_a_backup_fails_and_leaves_no_file_if_the_remote_stops_during_the_upload(
    recipe: Recipe, backups: Backups, numbers: Source
) -> None:
    recipe.remote.kill()
    recipe.remote.start("--bwlimit 64k")  # The upload would take minutes.
    recipe.restart_gateway()  # It still holds connections to the previous process.
    job_id = backups.order(backups.register(numbers.url), {"compress": "none"}, recipe.storage)
    running = backups.start()

    def partial_files() -> set[Path]:
        assert running.is_alive(), BackupJob.objects.get(id=job_id).error
        return recipe.files("*.dump.*.pgbr-tmp")

    partial = until(partial_files, "the remote receives the dump")
    recipe.remote.kill()
    until(lambda: not running.is_alive(), "the backup ends")

    backup = BackupJob.objects.get(id=job_id)
    assert backup.status == "failed"
    assert "the server answered" in str(backup.error)
    assert not BackupCopy.objects.filter(state="good").exists()
    assert recipe.files() == partial

    recipe.remote.start()

    def is_cleaned_up() -> bool:
        sweep_unfinished()
        return not recipe.files()

    until(is_cleaned_up, "pgbr has deleted the partial file")


def test_the_rclone_recipe_refuses_other_logins_and_overwrites_no_file(recipe: Recipe) -> None:
    storage = recipe.storage
    for secret in (generate_private_key(), "a password"):
        address = f"pgbr@127.0.0.1:{recipe.gateway.port}"
        other = SftpStore(address=address, secret=secret, host_key=storage.ssh_host_key, retry_seconds=0)
        with pytest.raises(StoreError, match="rejected"):
            other.put_bytes("backups/file", b"other")

    store = store_for(storage)
    store.put_bytes("file", b"first")
    with pytest.raises(AlreadyExists):
        store.put_bytes("file", b"second")
    assert [path.read_bytes() for path in recipe.files()] == [b"first"]

    (recipe.directory / "file").unlink()
    until(lambda: not list(store.list()), "rclone has forgotten the deleted file")
