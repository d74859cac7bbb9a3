"""Run the restore commands as a user does, with the jobs run in this process."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg import sql

from jobs.models import BackupJob, Database, MigrationJob, RestoreJob
from tests import servers
from tests.dashboard.management.conftest import Call, Said
from tests.dashboard.management.conftest import call as call
from tests.jobs.restore.conftest import Restores, databases
from tests.setups.judges import Place

TABLES = """
    SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind = 'r' AND n.nspname !~ '^(pg_|pgbr|information_schema)'
"""
Rows = dict[str, list[str]]


@dataclass(frozen=True)
class Target:
    """A registered database, which need not exist."""

    server: servers.TestServer
    name: str
    registration: Database

    def rows(self, name: str = "") -> Rows:
        """Return the sorted rows of each table, and no tables if the database does not exist."""
        if (name or self.name) not in databases(self.server):
            return {}
        with psycopg.connect(self.server.superuser_url(name or self.name), autocommit=True) as session:
            query = sql.SQL("SELECT t::text FROM ONLY {} t ORDER BY 1")
            return {
                ".".join(key): [row for (row,) in session.execute(query.format(sql.Identifier(*key)))]
                for key in session.execute(TABLES).fetchall()
            }

    def execute(self, statements: str) -> None:
        """Run statements as the superuser."""
        with psycopg.connect(self.server.superuser_url(self.name), autocommit=True) as session:
            session.execute(statements.encode())


@dataclass
class Cli:
    """A source is a backup, the path of a file to upload, or a database to migrate from."""

    call: Call
    restores: Restores

    def target(
        self, statements: str | None, server: servers.TestServer | None = None, user: str = servers.RESTORER
    ) -> Target:
        """Create and register a database. With None it is only registered."""
        server = server or servers.get(17)
        name = self.restores.name() if statements is None else self.restores.target(server, statements)
        return Target(server, name, self.restores.at(server, name, user))

    def new_name(self, target: Target) -> str:
        """Return a name for `--as`. The database is dropped after the test."""
        name = self.restores.name()
        self.restores.made.append((target.server, name))
        return name

    def backup(self, source: Target, **flags: Any) -> BackupJob:
        backup = self.restores.backups.of(source.registration, flags)
        assert backup.status == "completed", backup.error
        return backup

    def file(self, content: bytes | BackupJob) -> Path:
        """Write the bytes, or the file of a backup, to disk."""
        path = self.restores.backups.root / self.restores.name("file")
        path.write_bytes(content if isinstance(content, bytes) else self.restores.backups.artifact(content))
        return path

    def dump(self, source: Target, *options: str) -> Path:
        """Run pg_dump as a user does without pgbr, and return the file."""
        path = self.file(b"")
        Place(source.server, source.name).run("pg_dump", "--file", str(path), *options)
        return path

    def command(self, source: BackupJob | Path | Target, target: Target, *options: str) -> Said:
        options = (*options, "--json", "--user", self.restores.backups.user.username)
        into = target.registration.name
        if isinstance(source, Target):
            return self.call("enqueue_migration", "--from", source.registration.name, "--to", into, *options)
        given = ["--file", str(source)] if isinstance(source, Path) else [str(source.id)]
        return self.call("enqueue_restore", *given, "--into", into, *options)

    def check(self, source: BackupJob | Path | Target, target: Target, *options: str) -> dict[str, Any]:
        said = self.command(source, target, *options, "--check")
        assert said.objects, said.err
        return said.objects[0]

    def refused(self, source: BackupJob | Path | Target, target: Target, *options: str) -> str:
        """Return the message of a command that queues nothing."""
        said = self.command(source, target, *options, "--yes")
        assert (said.code, said.out) == (2, ""), said.err
        return said.err

    def run(
        self, source: BackupJob | Path | Target, target: Target, *options: str
    ) -> RestoreJob | MigrationJob:
        """Queue the job, run it, and return its history row."""
        said = self.command(source, target, *options, "--yes")
        assert said.code == 0, said.err
        queued = said.objects[0]
        self.restores.run(queued["queue"]).join(120)
        if isinstance(source, Target):
            return MigrationJob.objects.get(id=queued["id"])
        return RestoreJob.objects.get(id=queued["id"])

    def succeeds(self, source: BackupJob | Path | Target, target: Target, *options: str) -> list[str]:
        """Return the warnings of a job that completes."""
        row = self.run(source, target, *options)
        assert row.status == "completed", row.error
        return list(row.warnings)

    def fails(self, source: BackupJob | Path | Target, target: Target, *options: str) -> str:
        """Return the error of a job that fails and leaves the target's rows unchanged."""
        before = target.rows()
        row = self.run(source, target, *options)
        assert (row.status, target.rows()) == ("failed", before)
        return row.error or ""


@pytest.fixture
def cli(call: Call, restores: Restores) -> Cli:
    return Cli(call, restores)


def findings_text(check: dict[str, Any], level: str) -> str:
    """Join the findings of one level from the output of `--check --json`."""
    found = (finding for finding in check["findings"] if finding["level"] == level)
    return "\n".join(f"{finding['title']}. {finding['detail']} {finding['remedy']}" for finding in found)
