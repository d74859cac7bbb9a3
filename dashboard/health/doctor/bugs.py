"""Doctor's warnings about PostgreSQL releases with bugs that silently corrupt backups or recoveries."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from django.conf import settings

from dashboard.health.doctor.finding import warning
from jobs.models import PitrServer
from jobs.runtime.finding import Finding
from pgbr.invocation import command
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.known_bugs import Component, bugs_to_warn_of, is_inferred
from pgbr.postgres.servers import features
from pgbr.postgres.versions import Version, format_version, parse_version

SUBJECT = "known bugs"
ON_WORKERS = (
    f"on each worker, from system packages or, once conda-forge has it, with `{command('pgtools upgrade')}`"
)
ON_SERVER = "on that server, restart it, and take a new backup"


@dataclass(frozen=True, order=True)
class DumpedServer:
    """The server of one or more registered databases."""

    address: str
    version: Version
    is_standby: bool


def check_programs(tools: Sequence[Toolset]) -> Iterator[Finding]:
    """Check the client tools and recovery servers that jobs on this host would choose."""
    for major in sorted({toolset.major for toolset in tools}):
        version = binaries.choose_toolset(major, tools).version
        yield from _warn(f"the client tools {major}", version, [Component.CLIENT_TOOLS], ON_WORKERS)

    builds = features.find_builds(settings.PGTOOLS_FOLDER, map(Path, settings.PGBR_PG_BIN))
    # Disabled servers count, because their stored WAL can still be replayed.
    majors = {server.major for server in PitrServer.objects.all() if server.major is not None}
    for major in sorted(majors):
        build = features.most_capable(builds, major)
        if build is not None:
            name = f"the recovery server {major}"
            yield from _warn(name, build.version, [Component.RECOVERY_SERVER], ON_WORKERS)


def check_dumped_server(server: DumpedServer) -> Iterator[Finding]:
    components = [Component.DUMPED_SERVER]
    if server.is_standby:
        components.insert(0, Component.DUMPED_STANDBY)
    yield from _warn(f"the server at {server.address}", server.version, components, ON_SERVER)


def check_pitr_sources() -> Iterator[Finding]:
    """Check the last seen version of each server that pgbr takes base backups from."""
    for server in PitrServer.objects.filter(enabled=True).order_by("name"):
        version = parse_version(server.server_version)
        if version is not None:
            yield from _warn(f"the server {server.name!r}", version, [Component.PITR_SOURCE], ON_SERVER)


def _warn(name: str, version: Version, components: Sequence[Component], where: str) -> Iterator[Finding]:
    """Yield one warning with an installation's bugs and the first release that fixes all, if it has any."""
    bugs = []
    for component in components:
        bugs += bugs_to_warn_of(component, version)
    if not bugs:
        return
    major, _ = version
    fixed = major, max(bug.fixed_in[major] for bug in bugs)
    advice = [f"Install PostgreSQL {format_version(fixed)} or later {where}."]
    advice += [bug.workaround for bug in bugs if bug.workaround]
    if is_inferred(fixed):
        advice.append("The fixed release is inferred from the release notes of other major versions.")
    effects = "; ".join(bug.effect for bug in bugs)
    message = f"In PostgreSQL {format_version(version)}, {effects}."
    yield warning(f"{SUBJECT} of {name}", message, " ".join(advice))
