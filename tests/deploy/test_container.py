"""The container's own scripts, run outside of one with what compose.yaml would give them."""

from __future__ import annotations

import json
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError
from cryptography.fernet import Fernet
from django.conf import settings
from psycopg import sql

from jobs.worker.queue_process import CLEANUP_SECONDS
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.versions import SUPPORTED
from tests import sample, servers
from tests.deploy.composed import Composed, Storage, services
from tests.package import venvs
from tests.s3server import Identity
from tests.waiting import until
from tests.workers import CHECKOUT

pytestmark = pytest.mark.slow

SCRIPTS = CHECKOUT / "deploy" / "container"
BIN = Path(sys.executable).parent
# What the image leaves out.
ABSENT = ["pytest"]


def run(script: Path, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    env = {"PATH": f"{BIN}:{os.environ['PATH']}"} | environment
    return subprocess.run([script, *arguments], env=env, capture_output=True, text=True, check=False)


@pytest.fixture
def composed(tmp_path: Path) -> Composed:
    """Return the Compose configuration with a newly generated .env file."""
    script = tmp_path / "pgbr" / "deploy" / "container" / "make-env"
    script.parent.mkdir(parents=True)
    shutil.copy(SCRIPTS / "make-env", script)
    assert run(script).returncode == 0
    return Composed.of(tmp_path / "pgbr" / ".env")


def test_make_env_writes_secrets_with_mode_600_and_never_overwrites_them(
    composed: Composed, tmp_path: Path
) -> None:
    path = tmp_path / "pgbr" / ".env"
    assert path.stat().st_mode & 0o777 == 0o600
    Fernet(composed.given["ENCRYPTION_KEY"])
    assert len(set(composed.given.values())) >= 5
    assert composed.given["POSTGRES_PASSWORD"].isalnum()
    before = path.read_text()
    again = run(tmp_path / "pgbr" / "deploy" / "container" / "make-env")
    assert (again.returncode, path.read_text()) == (1, before)


def test_compose_db_and_storage_services_have_no_empty_variables(composed: Composed) -> None:
    for name in ("db", "storage"):
        assert all(composed.environment(name).values())


def test_make_env_keeps_a_sub_path_out_of_the_trusted_origin(composed: Composed, tmp_path: Path) -> None:
    (tmp_path / "pgbr" / ".env").unlink()
    run(tmp_path / "pgbr" / "deploy" / "container" / "make-env", "https://example.com:8443/pgbr/")
    given = Composed.of(tmp_path / "pgbr" / ".env").given
    assert given["BASE_URL"] == "https://example.com:8443/pgbr"
    assert given["CSRF_TRUSTED_ORIGINS"] == "https://example.com:8443"


def test_compose_rotates_logs_and_gives_each_service_only_its_own_secrets(composed: Composed) -> None:
    composed.given.update(OIDC_CLIENT_SECRET="secret", HTTPS_PROXY="http://proxy.invalid")
    for variable, expected in {
        "POSTGRES_PASSWORD": {"db"},
        "SEAWEEDFS_PASSWORD": {"migrate"},
        "METRICS_TOKEN": {"web"},
        "OIDC_CLIENT_SECRET": {"web"},
        "ENCRYPTION_KEY": {"web", "worker", "migrate"},
        "HTTPS_PROXY": {"web", "worker", "migrate"},
    }.items():
        assert {name for name in services() if composed.environment(name).get(variable)} == expected
    assert all(service["logging"]["options"]["max-size"] for service in services().values())


def test_container_with_an_empty_database_url_does_not_start_a_new_instance() -> None:
    done = run(SCRIPTS / "entrypoint", DATABASE_URL="")
    assert done.returncode == 2
    assert "not set: DATABASE_URL" in done.stderr


def test_health_check_ignores_the_liveness_file_of_another_containers_worker(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / f"worker-{os.uname().nodename}-1.alive").touch()
    for role in ([], ["web"], ["worker"]):
        assert run(SCRIPTS / "healthy", *role, PGBR_HOME=str(tmp_path), PORT=str(free_port())).returncode == 1


def test_no_two_compose_services_build_the_same_image_name() -> None:
    names = [service.get("image", name) for name, service in services().items() if "build" in service]
    assert len(set(names)) == len(names) > 0


def test_compose_probes_the_database_over_tcp() -> None:
    assert "pg_isready --host 127.0.0.1" in " ".join(services()["db"]["healthcheck"]["test"])


def test_compose_stop_grace_periods_exceed_the_graceful_shutdown_times() -> None:
    grace = {name: int(services()[name]["stop_grace_period"].rstrip("s")) for name in ("web", "worker")}
    assert grace["worker"] > settings.SHUTDOWN_GRACE_SECONDS + 2 * CLEANUP_SECONDS
    assert grace["web"] > runpy.run_path(str(CHECKOUT / "gunicorn.conf.py"))["graceful_timeout"]


def test_container_entrypoint_names_a_missing_required_variable() -> None:
    done = run(SCRIPTS / "entrypoint", "worker", DATABASE_URL="postgresql://h/d", SECRET_KEY_FILE="/run/s")
    assert done.returncode == 2
    assert "not set: ENCRYPTION_KEY. deploy/container/make-env" in done.stderr


def test_dockerfile_passes_hadolint_and_installs_every_major_version() -> None:
    subprocess.run([BIN / "hadolint", CHECKOUT / "Dockerfile"], check=True)
    (majors,) = re.findall(r'ARG PG_MAJORS="(.+)"', (CHECKOUT / "Dockerfile").read_text())
    assert tuple(map(int, majors.split())) == SUPPORTED


class Installation:
    """A simulated `compose up` that runs each service's entrypoint as a process on 127.0.0.1."""

    def __init__(self, composed: Composed, server: servers.TestServer, storage: Storage, home: Path) -> None:
        self._composed, self.server, self.storage, self._home = composed, server, storage, home
        self._port = free_port()
        self._scripts = home / "app" / "deploy" / "container"
        self.started: dict[str, subprocess.Popen[bytes]] = {}

    def environment(self, service: str) -> dict[str, str]:
        """Give each service its own home directory, because containers have different host names."""
        home = self._home / service
        home.mkdir(exist_ok=True)
        found = self._composed.environment(service)
        found["DATABASE_URL"] = found["DATABASE_URL"].replace("@db:5432", f"@127.0.0.1:{self.server.port}")
        assert urlsplit(found["STORAGE_ENDPOINT"]).hostname == "storage"
        return found | {
            "STORAGE_ENDPOINT": self.storage.endpoint, "PGBR_HOME": str(home), "PORT": str(self._port),
            "PGBR_PG_BIN": str(self.server.cluster.tools.bin), "PYTHONPATH": str(self._home / "absent"),
            "PATH": f"{self._home / 'venv' / 'bin'}:{os.environ['PATH']}",
        }  # fmt: skip

    def start(self, service: str) -> None:
        command = [self._scripts / "entrypoint", *services()[service]["command"]]
        env = self.environment(service)
        with (self._home / f"{service}.log").open("wb") as log:
            self.started[service] = subprocess.Popen(command, env=env, stdout=log, stderr=log, cwd="/")

    def manage(self, *arguments: str) -> str:
        return self.run("manage", *arguments)

    def run(self, *arguments: str) -> str:
        """Run a program in /app, like `docker compose run worker`."""
        done = run(self._scripts / "entrypoint", *arguments, **self.environment("worker"))
        assert done.returncode == 0, done.stderr
        return done.stdout

    def is_well(self, service: str) -> bool:
        return run(self._scripts / "healthy", **self.environment(service)).returncode == 0

    def stop(self, service: str) -> int:
        self.started[service].send_signal(signal.SIGTERM)
        return self.started[service].wait(120)


def build_image(root: Path) -> None:
    """Follow the Dockerfile: build the wheel from the build context, install it, and copy files to /app."""
    source, app = root / "src", root / "app"
    ignored = [line.removeprefix("**/") for line in (CHECKOUT / ".dockerignore").read_text().split()]
    shutil.copytree(CHECKOUT, source, ignore=shutil.ignore_patterns(*ignored))
    venvs.create_with_dependencies(root / "venv")
    venvs.install(root / "venv", "--no-deps", "--offline", venvs.build("wheel", source, root / "dist"))
    app.mkdir()
    last_stage = (CHECKOUT / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    for line in re.findall(r"^COPY (?!--from)(.+)", last_stage, re.MULTILINE):
        *names, target = line.split()
        for name in names:
            (shutil.copytree if (source / name).is_dir() else shutil.copy)(source / name, app / target)


@pytest.fixture
def installation(composed: Composed, tmp_path: Path) -> Iterator[Installation]:
    build_image(tmp_path)
    (tmp_path / "absent").mkdir()
    for name in ABSENT:
        (tmp_path / "absent" / f"{name}.py").write_text(f"raise ImportError('{name} is not in the image')")
    server = servers.private(17)
    given = composed.environment("db")
    role = sql.Identifier(given["POSTGRES_USER"])
    server.execute(
        sql.SQL("CREATE ROLE {} LOGIN PASSWORD {}").format(role, sql.Literal(given["POSTGRES_PASSWORD"]))
    )
    server.execute(sql.SQL("CREATE DATABASE {} OWNER {}").format(sql.Identifier(given["POSTGRES_DB"]), role))
    with Storage(composed) as storage:
        running = Installation(composed, server, storage, tmp_path)
        yield running
        for process in running.started.values():
            process.kill()
            process.wait()
    servers.discard(server)


def test_compose_services_migrate_become_healthy_run_a_backup_and_stop_cleanly(
    installation: Installation,
) -> None:
    installation.start("migrate")
    assert installation.started["migrate"].wait(300) == 0
    for service in ("web", "worker"):
        installation.start(service)
    for service in ("web", "worker"):
        until(lambda: installation.is_well(service), f"{service} is well")  # noqa: B023
    installation.run("python", "manage.py", "login_link")
    source = sample.make(installation.server, "shop", "CREATE TABLE goods AS SELECT 1 AS n")
    installation.manage("add_database", "shop", "--url", source)
    done = json.loads(installation.manage("enqueue_backup", "shop", "--wait", "--json").splitlines()[-1])
    assert done["status"] == "completed"
    assert done["storage_key"] in installation.storage.keys("pgbr")
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        installation.storage.client(Identity("somebody", "else")).list_objects_v2(Bucket="pgbr")
    for service in ("web", "worker"):
        assert installation.stop(service) == 0
        assert not installation.is_well(service)
