"""Fixtures that run restore drills in this process, the way a worker does."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest
from pytest_django.fixtures import Settings

from jobs.drill.enqueue import enqueue_drill
from jobs.models import BackupJob, RestoreJob
from pgbr.postgres import fingerprint
from pgbr.postgres.dump.flags import DumpFlags
from tests import servers
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Restores
from tests.jobs.restore.conftest import backups as backups
from tests.jobs.restore.conftest import make_source as make_source
from tests.jobs.restore.conftest import restores as restores
from tests.jobs.restore.conftest import samples as samples
from tests.jobs.restore.conftest import shop as shop
from tests.jobs.restore.conftest import tool_folders as tool_folders
from tests.processes import working_directories


@dataclass
class Drills:
    restores: Restores
    scratch: Path

    def take(self, backup: BackupJob) -> RestoreJob:
        """Run a drill, assert that it left no files or processes behind, and return its row."""
        row = self.restores.finish(enqueue_drill(backup, by=self.restores.backups.user))
        assert list(self.scratch.iterdir()) == []
        assert self.servers() == []
        return row

    def backup(self, source: Source, flags: dict[str, Any] | None = None) -> BackupJob:
        """Take a successful backup and add a fingerprint to it."""
        made = self.restores.backups.take(source.url, flags or {})
        self.sign(made, source)
        return made

    def sign(self, backup: BackupJob, source: Source) -> None:
        """Store a fingerprint of the database's current contents in the backup's manifest."""
        flags = DumpFlags.from_dict(backup.flags)
        with psycopg.connect(source.url, autocommit=True) as session:
            found = fingerprint.read_fingerprint(session, flags, "full")
        backup.manifest = (backup.manifest or {}) | {"fingerprint": found.as_json()}
        backup.save(update_fields=["manifest"])

    def servers(self) -> list[int]:
        """Return the PIDs of processes whose working directory is inside the scratch directory."""
        return [pid for pid, where in working_directories().items() if where.startswith(str(self.scratch))]


def as_superuser(source: Source, statements: str) -> Source:
    """Run statements in a database as the superuser, and return the database with that role's URL."""
    url = source.server.superuser_url(source.name)
    with psycopg.connect(url) as session:
        session.execute(statements.encode())
    return Source(source.server, source.name, url)


@pytest.fixture
def drills(restores: Restores, settings: Settings) -> Iterator[Drills]:
    """Yield a drill runner whose scratch directory is accessible to an unprivileged account.

    When the tests run as root, the temporary servers run under such an account.
    """
    place = Path(tempfile.mkdtemp(prefix="pgbr-d-"))
    place.chmod(0o711)
    settings.SCRATCH_FOLDER = place / "scratch"
    settings.PGTOOLS_FOLDER = servers.cache()
    yield Drills(restores, place / "scratch")
    shutil.rmtree(place)
