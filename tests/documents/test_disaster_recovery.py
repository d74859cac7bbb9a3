"""Run the commands in docs/disaster-recovery.md that restore a backup without pgbr."""

from __future__ import annotations

import os
import re
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgbr.postgres.dump.scope import SELECTING
from tests import sample, servers
from tests.documents.pages import blocks, follow
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.backup.conftest import backups as backups
from tests.jobs.backup.conftest import folder as folder
from tests.jobs.backup.conftest import make_source as make_source
from tests.jobs.backup.conftest import samples as samples
from tests.jobs.backup.conftest import shop as shop
from tests.jobs.backup.conftest import tool_folders as tool_folders
from tests.jobs.backup.restore_tools import toolset
from tests.jobs.restore.test_column_versions import OPTIONS, TABLES, VERSIONS
from tests.workers import CHECKOUT

pytestmark = pytest.mark.django_db(transaction=True)

PAGE = CHECKOUT / "docs" / "disaster-recovery.md"
ROW = re.compile(r"^\| `(\.[a-z.]+)`(.*?) \| `((?:\\\||[^|])+)` \|$", re.MULTILINE)
MADE_WITH: dict[str, dict[str, Any]] = {
    ".dump": {},
    ".sql": {"format": "plain"},
    ".sql.gz": {"format": "plain", "compress": "gzip:6"},
    ".sql.zst": {"format": "plain", "compress": "zstd:3"},
    "tar": {"format": "tar"},
    "directory": {"format": "directory"},
}


def commands() -> dict[str, str]:
    """Map each file extension or dump format to the page's restore command for it."""
    found = {}
    for ending, told, command in ROW.findall(PAGE.read_text()):
        kinds = [kind for kind in ("tar", "directory") if f'"{kind}"' in told]
        if ending != ".tar":
            kinds.append(ending)
        found |= dict.fromkeys(kinds, command.replace(r"\|", "|"))
    return found


def client_environment(tmp_path: Path) -> dict[str, str]:
    tools, server = toolset(17), servers.get(17)
    session = {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": servers.SUPERUSER}
    session |= {"PGPASSWORD": servers.PASSWORDS[servers.SUPERUSER]} | tools.environment()
    return session | {"PATH": f"{tools.bin}:{os.environ['PATH']}", "HOME": str(tmp_path)}


@pytest.fixture
def target() -> Iterator[str]:
    name = f"night_{uuid.uuid4().hex[:8]}"
    yield name
    servers.get(17).drop_database(name)


def test_disaster_recovery_guide_has_a_restore_command_for_each_dump_format() -> None:
    assert commands().keys() == MADE_WITH.keys()


@pytest.mark.parametrize("kind", MADE_WITH)
def test_disaster_recovery_commands_restore_each_dump_format_without_pgbr(
    backups: Backups, shop: Source, target: str, kind: str, tmp_path: Path
) -> None:
    row = backups.take(shop.url, MADE_WITH[kind])
    name = (row.storage_key or "").rpartition("/")[2]
    assert name.endswith(kind if kind.startswith(".") else ".tar")
    (tmp_path / name).write_bytes(backups.artifact(row))
    server, environment = servers.get(17), client_environment(tmp_path)

    make = next(block for block in blocks(PAGE) if block.startswith("createdb --template"))
    for command in (make, commands()[kind].replace("FILE", name)):
        named = re.sub(r"(template0|--dbname) shop\b", rf"\1 {target}", command)
        follow(named, tmp_path, environment)
    assert sample.rows(server, target) == sample.rows(server, shop.name)


def test_the_guide_names_the_flags_of_a_partial_backup() -> None:
    for flag in ("schema_only", "data_only", "section", "enable_row_security", *SELECTING):
        assert f"`{flag}`" in PAGE.read_text()


def test_the_remedy_for_pg_attver_keeps_rows_and_other_options(target: str, tmp_path: Path) -> None:
    server, environment = servers.get(17), client_environment(tmp_path)
    lookalike = "ALTER TABLE ONLY t ALTER id SET (pg_attver=1);"
    server.create_database(target)
    with psycopg.connect(server.superuser_url(target)) as session:
        session.execute(f"{TABLES}; {VERSIONS}; CREATE TABLE notes AS SELECT '{lookalike}' AS body".encode())
    follow(f"pg_dump --format custom --file FILE {target}", tmp_path, environment)
    server.drop_database(target)
    server.create_database(target)

    remedy = next(block for block in blocks(PAGE) if "pg_attver" in block)
    follow(remedy.replace("--dbname shop", f"--dbname {target}"), tmp_path, environment)

    with psycopg.connect(server.superuser_url(target)) as session:
        assert session.execute("TABLE notes").fetchall() == [(lookalike,)]
        assert "n_distinct=5" in session.execute(OPTIONS).fetchall()[0][0]
