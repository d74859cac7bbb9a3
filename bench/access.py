"""Time the access check of a restore that replaces a database with many tables and logins.

    python -m bench.access [--tables N] [--roles N] [--acls N] [--rounds N] [--json FILE]

The time covers the catalogs of both databases, the dump's grants, the roles and the text of the warnings.
"""

from __future__ import annotations

import argparse
import io
import random
import subprocess
import time
from dataclasses import dataclass
from statistics import median

import psycopg

from bench.installation import house
from bench.report import Section, add_json_option, at_most, conclude
from jobs.restore.access_check.compare import Comparison, resolve_roles
from jobs.restore.access_check.live import read_access, read_roles
from jobs.restore.access_check.recorded import RecordedAccess
from jobs.restore.access_check.report import access_warnings
from pgbr.postgres.database_settings import DatabaseSettings
from pgbr.postgres.dumpfiles.archive.toc import Toc, parse_toc
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.saved_roles import parse_roles
from tests import servers
from tests.jobs.backup.restore_tools import toolset

MAJOR = 17
MAX_SECONDS = 2.0
GRANTEES = 5
# The restored database of each case, and the number of warnings that it must give.
CASES = {"with no difference": ("source", 0), "with every grant lost": ("closed", 1)}


@dataclass(frozen=True)
class Row:
    case: str
    seconds: float
    ratio: float


def fill(server: servers.TestServer, tables: int, roles: int, acls: int) -> None:
    """Create the same tables in two databases, with grants only in "source"."""
    logins, draw = [f"login_{number}" for number in range(roles)], random.Random(1)  # noqa: S311
    grantees = [", ".join(draw.sample(logins, GRANTEES)) for _ in range(acls)]
    server.create_database("closed")
    with connect(server, "source") as source, connect(server, "closed") as closed:
        for login in logins:
            source.execute(f"CREATE ROLE {login} LOGIN".encode())
        for number in range(tables):
            create = f"CREATE TABLE t{number} (id serial, amount int, at timestamptz)"
            grant = f"GRANT SELECT, INSERT, UPDATE ON t{number} TO {grantees[number % acls]}"
            source.execute(f"{create}; {grant}".encode())
            closed.execute(create.encode())


def connect(server: servers.TestServer, name: str) -> psycopg.Connection:
    return psycopg.connect(server.superuser_url(name), autocommit=True)


def check(server: servers.TestServer, restored: str, toc: Toc, globals_sql: bytes) -> list[str]:
    with connect(server, "source") as old, connect(server, restored) as new:
        before, after, roles = read_access(old), read_access(new), read_roles(new)
    recorded = RecordedAccess()
    recorded.read_archive(toc)
    source = recorded.of_objects_in(after)
    for side in (before, after, source):
        side.add_database(DatabaseSettings.default(servers.APP))
    source_roles = resolve_roles(parse_roles(globals_sql))
    comparison = Comparison(after, before, source, resolve_roles(roles), source_roles, set())
    return list(access_warnings(comparison, RestoreFlags(), restored, servers.SUPERUSER))


def dump(server: servers.TestServer, program: str, *options: str) -> bytes:
    argv = [str(toolset(MAJOR).tool(program)), "--dbname", server.superuser_url("source"), *options]
    return subprocess.run(argv, check=True, capture_output=True).stdout


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.access", description=__doc__)
    defaults = {"tables": 5000, "roles": 50, "acls": 200, "rounds": 5}
    for name, default in defaults.items():
        parser.add_argument(f"--{name}", type=int, default=default, help="default: %(default)s")
    add_json_option(parser)
    given = parser.parse_args()
    times: dict[str, list[float]] = {case: [] for case in CASES}
    dump_times = []
    with house(MAJOR) as installation:
        server = installation.server
        fill(server, given.tables, given.roles, given.acls)
        globals_sql = dump(server, "pg_dumpall", "--globals-only")
        for _ in range(given.rounds):
            start = time.perf_counter()
            archive = dump(server, "pg_dump", "--schema-only", "--format=custom")
            dump_times.append(time.perf_counter() - start)
            toc = parse_toc(io.BytesIO(archive).read)
            for case, (restored, expected) in CASES.items():
                start = time.perf_counter()
                warnings = check(server, restored, toc, globals_sql)
                times[case].append(time.perf_counter() - start)
                assert len(warnings) == expected
    baseline = round(median(dump_times), 3)
    rows = [Row(case, round(median(own), 3), round(median(own) / baseline, 2)) for case, own in times.items()]
    aims = [at_most(f"The access check {row.case}", row.seconds, MAX_SECONDS, " s") for row in rows]
    facts = {name: getattr(given, name) for name in defaults}
    conclude("access", [Section("Median times", rows)], aims, given.json, **facts, dump_seconds=baseline)


if __name__ == "__main__":
    main()
