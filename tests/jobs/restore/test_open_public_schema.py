"""Before version 15, every role could create objects in the schema public. Only its users need that."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator

import psycopg
import pytest
from psycopg import sql

from tests import servers
from tests.jobs.restore.cli import Cli
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number
from tests.servers import APP, SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.majors, pytest.mark.django_db(transaction=True)]


@pytest.fixture(scope="module")
def shared_server() -> Iterator[servers.TestServer]:
    """A server that has the login of another application."""
    server = servers.private(17)
    server.execute(sql.SQL("CREATE ROLE unrelated LOGIN"))
    yield server
    servers.discard(server)


@pytest.mark.parametrize("database_owner", [APP, SUPERUSER])
def test_archive_of_version_14_concerns_only_the_owners_of_objects_in_public(
    cli: Cli, shared_server: servers.TestServer, database_owner: str
) -> None:
    source, archive = cli.target("CREATE TABLE orders (n int)", servers.get(14)), cli.file(b"")
    source.execute(f'ALTER DATABASE "{source.name}" OWNER TO {database_owner}')
    pg_dump = servers.toolset(14).tool("pg_dump")
    subprocess.run([pg_dump, "-Fc", "-f", archive, source.server.superuser_url(source.name)], check=True)
    target = cli.target(None, shared_server, SUPERUSER)

    warnings = "\n".join(cli.succeeds(archive, target))

    assert "unrelated" not in warnings
    assert ("lost access" in warnings) == (database_owner != APP)
    for statement in re.findall(r"GRANT .*;", warnings):
        target.execute(statement)
    with psycopg.connect(shared_server.url(target.name, APP)) as session:
        session.execute("CREATE TABLE tags ()")
    may_create = "SELECT has_schema_privilege('unrelated', 'public', 'CREATE')"
    assert number(shared_server, target.name, may_create) is False
