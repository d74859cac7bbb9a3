"""Choosing other programs for a replay, if the worker's usual ones can hang on the source's WAL.

The WAL does not say which minor release wrote it. pgbr knows the release of each base backup and the one that
it saw last, and assumes that the source ran no newer one in between.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import partial

from django.conf import settings

from jobs.models.pitr import BaseBackup, PitrServer, WalTimeline
from jobs.pitr.recovery.server_requirements import FEATURES, needs_of
from jobs.pitr.recovery.settings import preloaded_libraries
from jobs.pitr.recovery.target import Route
from jobs.pitr.recovery.temporary_server import TemporaryServer
from jobs.runtime.control import JobControl
from jobs.runtime.finding import Finding
from jobs.runtime.programs import installed_builds
from pgbr.postgres.known_bugs import REPLAY_DEADLOCKS, ReplayDeadlock
from pgbr.postgres.servers import conda
from pgbr.postgres.servers.features import Build, count_libraries, most_capable
from pgbr.postgres.servers.server_tools import PACKAGE, ensure_readable
from pgbr.postgres.versions import Version, format_version, parse_version

DOWNLOADS = "replay"  # Nothing else looks for programs in this subdirectory of `PGTOOLS_FOLDER`.


@dataclass(frozen=True)
class Wal:
    """The releases that wrote the start and the end of some WAL, or None if that is unknown.

    `needs` are from `server_requirements`, and `libraries` are preloaded to replay it.
    """

    first: Version | None
    last: Version | None
    needs: Collection[str]
    libraries: Collection[str]

    @property
    def features(self) -> set[str]:
        """The build features that a replay needs. The others matter only when rows are read."""
        return {FEATURES[need] for need in self.needs if need.startswith("wal_compression")}


def stored_wal(server: PitrServer, base: BaseBackup | None, end_lsn: int | None = None) -> Wal:
    """Describe the WAL from a base backup, if there is one, up to `end_lsn` or else up to now."""
    server = PitrServer.objects.get(pk=server.pk)  # The source may have been updated since the job began.
    first = last = parse_version(server.server_version)
    is_standby = server.is_standby
    has_failed_over = False
    if base is not None:
        first = parse_version(base.backup.manifest_dict.get("server_version"))
        has_failed_over = WalTimeline.objects.filter(server=server, timeline__gt=base.timeline).exists()
        bases = BaseBackup.objects.filter(server=server).order_by("end_lsn")
        if end_lsn is not None and (following := bases.filter(end_lsn__gte=end_lsn).first()):
            last = parse_version(following.backup.manifest_dict.get("server_version"))
            is_standby = bool(following.backup.manifest_dict.get("from_standby"))
    if is_standby or has_failed_over:  # pgbr may never have seen the release of the primary.
        last = None
    return Wal(first, last, needs_of(server), preloaded_libraries(server.recovery_settings))


def choose_replay_programs(server: TemporaryServer, route: Route, end_lsn: int, control: JobControl) -> None:
    """Give the server other programs for its replay if it needs them, and say so in `route.warnings`."""
    wal = control.retry_on_outage(partial(stored_wal, server.source, route.plan.base, end_lsn))
    if (bug := _deadlock_of(wal)) is None:
        return
    failure = ""
    # conda-forge builds the affected major versions without any of the features.
    if _replacement(wal, bug) is None and not wal.features:
        try:
            control.run_interruptibly(partial(_download, wal, bug))
        except conda.InstallError as error:
            failure = f" No other release could be installed from {conda.CHANNEL}: {error}."
    if (build := _replacement(wal, bug)) is None:
        server.stuck_advice = f"{bug.cause}{failure} {_advice(wal, bug)}"
        route.warnings.append(server.stuck_advice)
        return
    server.replay_tools = ensure_readable(build.tools, server.account, settings.PGTOOLS_FOLDER / "readable")
    route.warnings.append(f"{bug.cause} pgbr used {format_version(build.version)}, for the replay only.")


def check_pairing(wal: Wal) -> Iterator[Finding]:
    """Warn if a replay of the WAL can hang, and this host has no other programs for it."""
    bug = _deadlock_of(wal)
    if bug is not None and _replacement(wal, bug) is None:
        detail = f"{bug.cause} This host has no suitable other release. pgbr downloads one if it can."
        yield Finding("warn", "Recoveries can get stuck", detail, _advice(wal, bug))


def _deadlock_of(wal: Wal) -> ReplayDeadlock | None:
    """Return the bug that this host's usual programs can run into when they replay the WAL."""
    if wal.first is None or (bug := REPLAY_DEADLOCKS.get(wal.first[0])) is None:
        return None
    usual = most_capable(installed_builds(), wal.first[0], wal.libraries)
    return bug if usual and usual.version == bug.hangs and wal.first <= bug.last_old else None


def _is_safe(version: Version, wal: Wal, bug: ReplayDeadlock) -> bool:
    """Return whether a release has the fix, or predates the bug but none of the WAL's writers."""
    if version >= bug.fixed:
        return True
    if wal.first is None or wal.last is None:
        return False
    return max(wal.first, wal.last) <= version <= bug.last_old


def _replacement(wal: Wal, bug: ReplayDeadlock) -> Build | None:
    """Return the newest installed build that can replay the WAL."""
    downloads = conda.builds(settings.PGTOOLS_FOLDER / DOWNLOADS, PACKAGE)
    builds = installed_builds(download.bin for download in downloads)
    for build in sorted(builds, key=lambda each: each.version, reverse=True):
        if build.version[0] != bug.hangs[0] or not _is_safe(build.version, wal, bug):
            continue
        has_libraries = count_libraries(build.tools, wal.libraries) == len(wal.libraries)
        if has_libraries and wal.features <= build.features:
            return build
    return None


def _download(wal: Wal, bug: ReplayDeadlock) -> None:
    directory = settings.PGTOOLS_FOLDER / DOWNLOADS
    offered = conda.upgrade(directory, PACKAGE, bug.fixed[0], at_least=bug.fixed)
    if offered < bug.fixed and _is_safe(bug.last_old, wal, bug):
        conda.ensure(directory, PACKAGE, *bug.last_old)


def _advice(wal: Wal, bug: ReplayDeadlock) -> str:
    older = f", or else {format_version(bug.last_old)}," if _is_safe(bug.last_old, wal, bug) else ""
    return (
        f"Install PostgreSQL {format_version(bug.fixed)} or later{older} on each worker. If it is in an "
        "unusual directory, add that to PGBR_PG_BIN."
    )
