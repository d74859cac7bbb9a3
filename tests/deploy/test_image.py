"""The Dockerfile's image, with Debian's PostgreSQL 15, run with a read-only root and no network."""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.fernet import Fernet

from pgbr.embedded.home import Connection
from tests.deploy.image import Container, Image, build, workspace
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="namespaces need root")]

# Debian 12 has no other version, and no pgvector.
DEBIAN = {"PG_MAJORS": "15", "PG_EXTENSIONS": "postgis-3 postgis-3-scripts"}
BIN = "/usr/lib/postgresql/15/bin"
HEALTHY = "/app/deploy/container/healthy"
SOURCE = "postgresql://postgres@127.0.0.1:5432"  # in the container's own network namespace
# Only the source server has this locale, so pgbr must build it again.
START_SOURCE = f"""
mkdir -p /var/lib/pgbr/source && cd /var/lib/pgbr/source
localedef -i sv_SE -f UTF-8 ./sv_SE.UTF-8
export LOCPATH=$PWD
{BIN}/initdb -D data -U postgres -A trust --locale sv_SE.UTF-8 --no-sync
{BIN}/pg_ctl start -D data -l log -o "-h 127.0.0.1 -k $PWD -c fsync=off -c max_slot_wal_keep_size=1GB"
"""
INSERT = "INSERT INTO places SELECT n, 'ö' || n, ST_Point(n, 1) FROM generate_series({}, {}) n"
ROWS = "SELECT count(*), md5(string_agg(p::text, ',' ORDER BY id)) FROM places p"
GET = """
import sys, urllib.request as r
print(r.build_opener(r.HTTPCookieProcessor()).open(sys.argv[1]).read().decode())
"""
# Starts processes until one has the pid of the killed server, and then runs the default role.
REUSE_PIDS = """
pid=$(head -n 1 /var/lib/pgbr/embedded/data/postmaster.pid)
until [ -d "/proc/$pid" ]; do sleep infinity & [ $! -le "$pid" ]; done
exec /app/deploy/container/entrypoint
"""


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    with workspace() as path:
        yield path


@pytest.fixture(scope="module")
def image(folder: Path) -> Image:
    return build(folder, **DEBIAN)


@pytest.fixture
def volume(folder: Path, tmp_path: Path) -> Path:
    return folder / tmp_path.name


def wait_for_dashboard(container: Container) -> None:
    until(
        lambda: "Dashboard:" in container.logs() or container.process.poll() is not None, "start", seconds=300
    )
    until(container.healthy, "the container is healthy")


def query(container: Container, database: str, *statements: str) -> str:
    commands = [f"--command={statement}" for statement in statements]
    return container.exec(f"{BIN}/psql", "-At", "-v", "ON_ERROR_STOP=1", *commands, f"{SOURCE}/{database}")


def job(container: Container, *arguments: str) -> dict[str, Any]:
    done = json.loads(container.exec("pgbr", *arguments, "--timeout", "300", "--json").splitlines()[-1])
    assert done["status"] == "completed", done
    return done


def doctor(container: Container) -> dict[str, str]:
    lines = container.attempt("pgbr", "doctor", "--json").stdout.splitlines()
    return {found["check"]: found["status"] for found in map(json.loads, lines)}


def database_state(image: Image, volume: Path) -> str:
    with Container(image, volume, "inspector", "sleep", "infinity") as container:
        control = container.exec(f"{BIN}/pg_controldata", "/var/lib/pgbr/embedded/data")
    return re.findall(r"cluster state: +(.+)", control)[0]


def test_image_has_no_default_cluster_or_private_key(image: Image) -> None:
    assert image.path(f"{BIN}/postgres").exists()
    for pattern in ("etc/postgresql/*/*", "var/lib/postgresql/*/*", "etc/ssl/private/*"):
        assert not list(image.root.glob(pattern))


def test_image_backs_up_drills_and_recovers_offline_with_a_read_only_root(image: Image, volume: Path) -> None:
    with Container(image, volume, "one") as container:
        assert container.exec("id", "-u") == "10001\n"
        assert container.exec("python", "--version").startswith("Python 3.14.")
        assert "Read-only file system" in container.attempt("touch", "/tmp/file").stderr
        assert not container.exec("cat", "/proc/net/route").splitlines()[1:]
        wait_for_dashboard(container)
        (link,) = re.findall(r"(?m)^http://127.0.0.1:8000/\S+", container.logs())
        assert "New password" in container.exec("python", "-c", GET, link)
        assert f"00000000:{8000:04X} " in container.exec("cat", "/proc/net/tcp")  # It can be published.
        found = doctor(container)
        assert found["server programs"] == "ok"
        assert "failed" not in found.values(), found

        container.exec("sh", "-ec", START_SOURCE)
        query(container, "postgres", "CREATE DATABASE shop")
        table = "CREATE TABLE places (id int PRIMARY KEY, name text UNIQUE, at geometry)"
        query(container, "shop", "CREATE EXTENSION postgis", table, INSERT.format(1, 500))
        container.exec("pgbr", "add_database", "shop", "--url", f"{SOURCE}/shop")
        backup = job(container, "enqueue_backup", "shop")
        dump = container.exec(
            f"{BIN}/pg_restore", "-f", "-", f"/var/lib/pgbr/backups/{backup['storage_key']}"
        )
        assert dump.count("\tö") == 500
        drill = job(container, "drill", "latest:shop")
        assert (drill["proof"], drill["warnings"]) == ("proven", [])
        assert list(volume.glob("pgtools/locales/sv_SE*"))

        container.exec("pgbr", "enable_pitr", "shop")
        job(container, "enqueue_base_backup", "shop")
        query(container, "shop", INSERT.format(501, 700))  # These rows are only in the WAL.
        expected = query(container, "shop", ROWS)
        query(container, "shop", "DROP TABLE places")
        points = until(
            lambda: container.exec("pgbr", "list_recovery_points", "shop", "--json"), "the drop is stored"
        )
        point = str(json.loads(points)["id"])
        job(container, "enqueue_recovery", "shop", "--before", point, "--into", "shop", "--as", "earlier")
        assert query(container, "earlier", ROWS) == expected
        assert not list(volume.glob("pgtools/**/postgres"))
        assert container.stop() == 0
        assert "Traceback" not in container.logs()
    assert database_state(image, volume) == "shut down"


def test_killed_container_restarts_with_a_new_host_name_and_reused_pids(image: Image, volume: Path) -> None:
    with Container(image, volume, "before") as container:
        wait_for_dashboard(container)
        container.exec("pgbr", "add_database", "shop", "--url", f"{SOURCE}/postgres", "--no-check")
        container.stop(signal.SIGKILL)
    assert database_state(image, volume) == "in production"
    with Container(image, volume, "after", "sh", "-ec", REUSE_PIDS) as container:
        wait_for_dashboard(container)
        container.exec("sh", "-ec", START_SOURCE)
        assert (volume / "backups" / job(container, "enqueue_backup", "shop")["storage_key"]).is_file()
        assert len(container.exec("pgbr", "list_storages", "--json").splitlines()) == 1
        container.exec("pgbr", "demo")  # The GitHub Actions workflow relies on this.
        assert container.stop() == 0


def test_container_stopped_while_migrating_shuts_the_database_down(image: Image, volume: Path) -> None:
    with Container(image, volume, "early") as container:
        saved = volume / "embedded" / "connection.json"
        until(saved.exists, "the embedded server runs")
        url = Connection(**json.loads(saved.read_text())).url
        probe = [f"{BIN}/psql", "--command=TABLE django_migrations", url]
        until(lambda: container.attempt(*probe).returncode == 0, "the migrations have begun")
        container.stop()
    assert database_state(image, volume) == "shut down"


def test_health_check_covers_exactly_the_containers_own_role(image: Image, volume: Path) -> None:
    def signal_web(container: Container, name: str) -> None:
        # A web server that `pgbr run` has forked keeps that command line, so only its name identifies it.
        files = "grep -lsxz web /proc/[0-9]*/cmdline; grep -lsx 'pgbr web' /proc/[0-9]*/comm"
        container.exec("sh", "-c", f"kill -{name} $( ({files}) | cut -d/ -f3) || true")

    key = Fernet.generate_key().decode()
    external = {"DATABASE_URL": f"{SOURCE}/absent", "SECRET_KEY": key, "ENCRYPTION_KEY": key}
    with Container(image, volume, "same") as both, Container(image, volume, "same", **external) as web:
        wait_for_dashboard(both)
        until(web.healthy, "the web server answers")
        assert web.attempt(HEALTHY, "worker").returncode == 1
        for container in (web, both):
            signal_web(container, "STOP")
            assert not container.healthy()
            both.exec(HEALTHY, "worker")
            signal_web(container, "CONT")
            until(container.healthy, "the web server answers again")
        (alive,) = volume.glob("run/*.alive")
        both.exec("sh", "-c", f"kill -STOP {alive.stem.rpartition('-')[2]}")
        os.utime(alive, (0, 0))
        assert not both.healthy()
        assert web.healthy()


def test_slim_image_has_only_client_programs_and_doctor_warns(folder: Path, volume: Path) -> None:
    slim = build(folder, VARIANT="slim", PG_MAJORS="15")
    assert not slim.path(f"{BIN}/postgres").exists()
    with Container(slim, volume, "slim", "sleep", "infinity") as container:
        found = doctor(container)
    assert (found["client tools"], found["server programs"]) == ("ok", "warning")
