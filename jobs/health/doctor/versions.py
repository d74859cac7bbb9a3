"""The doctor check that the PostgreSQL programs pgbr would run have the known security fixes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from django.conf import settings
from django.db import connection

from jobs.health.doctor.finding import Finding, ok, warning
from jobs.host import programs
from jobs.pgtools.programs import binaries
from jobs.pgtools.programs.toolset import Toolset
from pgbr.invocation import command
from pgbr.postgres.server_tools import ClusterError

SUBJECT = "security fixes"
# The minor release of each major version on that date (postgresql.org/support/security; docs/advisories.md).
FIXES_DATE = "2026-11-12"
FIXED_IN = {14: 25, 15: 20, 16: 16, 17: 12, 18: 7}
REMEDY = (
    f"Run `{command('pgtools upgrade')}`. If conda-forge does not have the fixes yet, install PostgreSQL's "
    "current system packages. pgbr uses the newest minor release it finds, the embedded server from its next "
    "start. Until then, do not give pgbr a dump or database from someone you do not trust."
)


def check_security_fixes(tools: Sequence[Toolset]) -> Iterator[Finding]:
    """Check that the PostgreSQL client tools and servers that pgbr runs have the known security fixes.

    Yield one finding for all of them. Programs superseded by a newer release are ignored.
    """
    majors, servers = sorted({one.major for one in tools}), list(_server_versions())
    used = {
        "client tools": [binaries.choose_toolset(major, tools).version for major in majors],
        "servers for drills": servers,
        "the embedded server": [_running_version()] if settings.EMBEDDED_DATABASE else [],
    }
    if old := [
        f"{label} {behind}" for label, versions in used.items() if (behind := _format_outdated(versions))
    ]:
        yield warning(SUBJECT, f"These lack PostgreSQL's fixes of {FIXES_DATE}: {'; '.join(old)}.", REMEDY)
    else:
        missing = ", ".join(str(major) for major in FIXED_IN if major not in dict(servers))
        but = f" A drill would fetch a server that may lack them for: {missing}." if missing else ""
        yield ok(SUBJECT, f"The programs that are here have PostgreSQL's fixes of {FIXES_DATE}.{but}")


def _running_version() -> tuple[int, int]:
    connection.ensure_connection()
    return divmod(int(connection.connection.info.server_version), 10_000)


def _server_versions() -> Iterator[tuple[int, int]]:
    for major in FIXED_IN:
        with suppress(ClusterError):
            if version := programs.find_server_programs(major).version:
                yield version


def _format_outdated(versions: Sequence[tuple[int, int]]) -> str:
    return ", ".join(
        f"{major}.{minor} (fixed in {major}.{FIXED_IN[major]})"
        for major, minor in versions
        if minor < FIXED_IN.get(major, 0)
    )
