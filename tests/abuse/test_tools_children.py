"""A worker's subprocesses get their connection settings and none of the worker's secrets."""

from __future__ import annotations

import os
import stat
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote, quote_plus

import psycopg
import pytest
from django.conf import settings

from jobs.connections.conninfo import set_connection
from jobs.databases import discovery, registration
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import Database
from pgbr.postgres.client.programs import parent
from tests import servers
from tests.jobs.backup.conftest import Source
from tests.jobs.backup.samples import metadata_as_text
from tests.jobs.restore.conftest import Restores, completed
from tests.pgbr.postgres.client.connection.certificates import Authority

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

PASSWORD = servers.PASSWORDS[servers.RESTORER]
# What the worker itself has in its environment; a child that inherits any of it shows the marker.
MARKER = "the-workers-own"
WORKER_VARIABLES = [
    "SECRET_KEY", "ENCRYPTION_KEY", "DATABASE_URL", "AWS_SECRET_ACCESS_KEY", "STORAGE_SECRET_ACCESS_KEY",
    "METRICS_TOKEN", "PGPASSWORD", "PGSERVICE_OF", "KRB5_CONFIG", "LD_PRELOAD_OF", "HTTPS_PROXY",
]  # fmt: skip
ALLOWED_VARIABLES = {"PATH", "LC_ALL", "LD_LIBRARY_PATH", "KRB5CCNAME"}
OPTIONS = {"PGPASSFILE", "PGSERVICEFILE", "PGSERVICE", "PGAPPNAME", "PGOPTIONS", "PGCONNECT_TIMEOUT"}
FORBIDDEN_VARIABLES = {"PGPASSWORD", "HOME", "PGSYSCONFDIR"}
MAX_SCANNED_BYTES = 20_000


@dataclass
class Watched:
    """Every child that was started, and the files with secrets in its folder."""

    secrets: list[str]
    programs: set[str] = field(default_factory=set)
    shown: list[str] = field(default_factory=list)
    told: set[str] = field(default_factory=set)
    modes: set[int] = field(default_factory=set)
    folders: set[int] = field(default_factory=set)

    def start(self, argv: list[str], env: dict[str, str] | None) -> None:
        words = [Path(word).name for word in argv]
        tool = next((word for word in words if word.startswith("pg_") or word == "psql"), words[0])
        self.programs.add(tool)
        told = dict(os.environ) if env is None else env
        text = "\0".join([*argv, *(f"{name}={value}" for name, value in told.items())])
        self.shown += [f"{tool}: {secret}" for secret in self.secrets if secret in text]
        self.told |= set(told)
        self._look()

    def _look(self) -> None:
        root = Path(settings.SCRATCH_FOLDER)
        self.folders |= {stat.S_IMODE(each.stat().st_mode) for each in root.glob("*")}
        for path in [each for each in root.rglob("*") if each.is_file()]:
            if path.stat().st_size < MAX_SCANNED_BYTES:
                content = path.read_text(errors="replace")
                if any(secret in content for secret in self.secrets):
                    self.modes.add(stat.S_IMODE(path.stat().st_mode))


@pytest.fixture(scope="module")
def key() -> tuple[str, str, str]:
    authority = Authority()
    return (authority.pem, *authority.issue("restorer"))


@pytest.fixture
def watched(monkeypatch: pytest.MonkeyPatch, key: tuple[str, str, str]) -> Watched:
    for name in WORKER_VARIABLES:
        monkeypatch.setenv(name, MARKER)
    shapes = [PASSWORD, quote(PASSWORD, safe=""), quote_plus(PASSWORD), PASSWORD.replace(":", "\\:")]
    own = [settings.SECRET_KEY, *settings.ENCRYPTION_KEYS, MARKER, key[2].splitlines()[1]]
    found = Watched([*dict.fromkeys(shapes), *own])

    class Recorded(subprocess.Popen):  # type: ignore[type-arg]
        def __init__(self, argv: Any, *arguments: Any, **keywords: Any) -> None:
            found.start(list(argv), keywords.get("env"))
            super().__init__(argv, *arguments, **keywords)

    monkeypatch.setattr(subprocess, "Popen", Recorded)
    parent._pdeathsig_prefix.cache_clear()  # it asks a program, once
    return found


def test_client_tools_get_no_secrets_in_arguments_or_environment(
    restores: Restores, shop: Source, watched: Watched, key: tuple[str, str, str]
) -> None:
    backups, server = restores.backups, shop.server
    authority, certificate, private = key

    def at(name: str) -> Database:
        row = restores.at(server, name)
        set_connection(
            row, server.url(name, servers.RESTORER), sslmode="prefer", ca_certificate=authority,
            client_certificate=certificate, client_key=private,
        )  # fmt: skip
        row.save()
        return row

    name = restores.name()
    with psycopg.connect(server.create_database(name, servers.RESTORER), autocommit=True) as session:
        session.execute("CREATE TABLE t AS SELECT 1 AS n")
    source = at(name)
    assert registration.check_connection(source)["dbname"] == name
    discovery.discover(source, by=backups.user)
    made = [
        backups.of(source, flags) for flags in ({}, {"format": "directory", "jobs": 2}, {"format": "plain"})
    ]
    assert [row.error for row in made] == [None] * len(made)
    for backup in made:
        fresh = restores.name()
        completed(restores.take(at(fresh), backup, "new", fresh))
    script = restores.upload(backups.artifact(made[2]), "x.sql")
    fresh = restores.name()
    completed(restores.take(at(fresh), script, "new", fresh))
    for staged in (False, True):
        fresh = restores.name()
        completed(restores.migrate(MigrationOrder(source, at(fresh), "new", fresh, staged=staged)))
    assert {"pg_dump", "pg_restore", "pg_dumpall"} <= watched.programs
    assert "psql" not in watched.programs
    assert watched.shown == []
    assert {name for name in watched.told if not name.startswith("PG")} <= ALLOWED_VARIABLES
    assert OPTIONS - {"PGOPTIONS"} <= watched.told
    assert watched.told & FORBIDDEN_VARIABLES == set()
    assert watched.modes == {0o600}
    assert watched.folders == {0o700}
    assert backups.scratch() == []
    told = metadata_as_text() + "".join(path.read_text(errors="replace") for path in _manifests(restores))
    assert [secret for secret in watched.secrets if secret in told] == []
    assert os.environ["ENCRYPTION_KEY"] == MARKER


def _manifests(restores: Restores) -> list[Path]:
    return [restores.backups.root / "backups" / name for name in restores.backups.files() if ".json" in name]
