"""Recovery of a whole server into a data directory that is ready to start.

The WAL is replayed in a temporary server, which is then shut down cleanly. The directory therefore needs no
WAL archive, and a start cannot end up at another point.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from django.contrib.auth.models import User

from jobs.access.audit import record_action
from jobs.errors import ServiceError
from jobs.pitr.recovery import destination
from jobs.pitr.recovery.destination import Tablespace
from jobs.pitr.recovery.enqueue import plan_when_stored, require_keys
from jobs.pitr.recovery.inspection import inspect_server
from jobs.pitr.recovery.next_steps import IN_PLACE, SAFEGUARDS, RecoveredServer, Step, next_steps
from jobs.pitr.recovery.replay import Progress, as_recovery_failure, replayed
from jobs.pitr.recovery.settings import DEFAULT_ORIGINS
from jobs.pitr.recovery.source_config import AUTO, HBA, IDENT, MAIN, read_source_config
from jobs.pitr.recovery.target import RecoveryTarget, Route, plan_route
from jobs.pitr.recovery.temporary_server import SOURCE_SUFFIX, TemporaryServer, format_settings
from jobs.pitr.recovery.timelines import ACTION, reserve_timeline
from jobs.pitr.retention import hold_retention
from jobs.pitr.servers import require_superuser
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import HandBack
from pgbr.postgres.servers.os_user import Account
from pgbr.postgres.wal.target import Stop

STALE_FILES = ("backup_manifest", "backup_label.old", "postmaster.opts", "current_logfiles")
ORIGIN_LIMITS = ("max_replication_slots", "max_active_replication_origins")  # the second from 18 on
MAIN_CONFIG = f"""\
# Written by pgbr. The source's configuration files end in {SOURCE_SUFFIX}, if it kept them in this directory.
# The server listens only on a socket in this directory. Before you open it to others, replace pg_hba.conf.
# postgresql.auto.conf overrides this file.
"""
# These are in postgresql.auto.conf, so that they still apply after the source's postgresql.conf is put back.
AUTO_CONFIG = """\
# Written by pgbr. The first three settings keep this server from writing to the source's WAL archive, running
# its subscriptions, and admitting other accounts. Without any others, it would lose data or fail to start.
"""
HBA_CONFIG = """\
# Written by pgbr. No password is needed, because only this directory's owner can open the socket.
local all all trust
"""


@dataclass(frozen=True)
class DataDirectory:
    """A recovered server's files. `programs` has a matching pg_ctl. `owner` is None for the current user.

    `start` and `connect` are shell commands, and `steps` remain before the server goes into service.
    """

    path: Path
    programs: Path
    owner: Account | None
    route: Route
    stop: Stop
    start: str
    connect: str
    steps: list[Step]
    tablespaces: list[Tablespace]


def recover_data_directory(
    target: RecoveryTarget,
    path: Path,
    *,
    by: User,
    progress: Progress | None = None,
    mapping: Iterable[tuple[str, Path]] = (),
) -> DataDirectory:
    """Recover a server into `path`, which must be missing or empty, and is left so after a failure.

    `mapping` names such a directory for each tablespace. All paths must be absolute. Raise
    `ServiceError` for a refusal, or `JobFailed`.
    """
    require_superuser(by)
    device = _device(destination.require_empty(path))
    plan = plan_when_stored(target.server, at=target.at, point=target.point)
    require_keys(target.server, plan, target.keys)
    tablespaces = destination.map_tablespaces(plan.base, mapping)
    destination.check_destination(path, tablespaces, plan.base.data_bytes)
    control, progress = JobControl(), progress or Progress()
    with hold_retention(target.server), as_recovery_failure(control, progress):
        try:
            route = plan_route(target)
        except HandBack:
            raise ServiceError(
                f"The storage {target.server.storage.name!r} is on another host. Run this command there."
            ) from None
        moment = target.point.time if target.point else target.at
        timeline = reserve_timeline(target.server)
        record_action(by, ACTION, target.server, time=str(moment), directory=str(path), timeline=timeline)
        route = replace(route, new_timeline=timeline)
        with (
            scratch.make_temporary_directory("recover-server") as folder,
            replayed(route, folder, control, progress, is_kept=_device(folder) == device) as (server, stop),
        ):
            progress.begin("writing")
            tablespaces = destination.remaining_tablespaces(server.data, tablespaces)
            recovered = _prepare(server, route, path, tablespaces, control)
            steps = next_steps(recovered)
            destination.move_server(server.data, path, tablespaces, server.hand_over)
    start, psql = recovered.pg_ctl("start"), recovered.psql
    return DataDirectory(path, server.tools.bin, server.account, route, stop, start, psql, steps, tablespaces)


def _prepare(
    server: TemporaryServer, route: Route, path: Path, tablespaces: list[Tablespace], control: JobControl
) -> RecoveredServer:
    """Configure and inspect a replayed server, which is about to be moved to `path`."""
    settings = server.service_settings()
    kept = _needed_by_data(server, settings)
    if not all(each.directory for each in tablespaces):
        kept[IN_PLACE] = "on"  # Otherwise, recovery after a crash fails.
    _configure(server, settings, kept)
    slots = route.plan.base.backup.manifest_dict.get("replication_slots")
    return RecoveredServer(
        source=route.target.server,
        path=path,
        programs=server.tools.bin,
        as_owner=["runuser", "-u", server.account.name, "--"] if server.account else [],  # only as root
        facts=inspect_server(server, control),
        config=read_source_config(server.data),
        settings=server.source_settings,
        kept=kept,
        slots=[str(name) for name in slots] if isinstance(slots, list) else None,
        tablespaces=tablespaces,
    )


def _needed_by_data(server: TemporaryServer, settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that must outlast pgbr's postgresql.conf. The source's may not have them."""
    is_needed = {
        "track_commit_timestamp": settings["track_commit_timestamp"] == "on",  # "off" erases them.
        "max_prepared_transactions": any((server.data / "pg_twophase").iterdir()),
        **{name: int(settings.get(name, 0)) > DEFAULT_ORIGINS for name in ORIGIN_LIMITS},
    }
    return {name: value for name, value in settings.items() if is_needed.get(name)}


def _configure(server: TemporaryServer, settings: Mapping[str, str], kept: Mapping[str, str]) -> None:
    """Replace the source's configuration, which may refer to its host's files, ports and libraries."""
    data = server.data
    for name in STALE_FILES:
        (data / name).unlink(missing_ok=True)
    private = {"listen_addresses": "", "unix_socket_directories": ".", "port": "5432"}
    files = {
        MAIN: MAIN_CONFIG + format_settings({**private, **settings}),
        AUTO: AUTO_CONFIG + format_settings({**SAFEGUARDS, **kept}),
        HBA: HBA_CONFIG,
        IDENT: "",
    }
    with suppress(FileNotFoundError):  # If the source was itself recovered, these are not its own rules.
        if (data / HBA).read_bytes() == HBA_CONFIG.encode():
            (data / HBA).unlink()
    for name, text in files.items():
        with suppress(FileNotFoundError):
            (data / name).replace(data / f"{name}{SOURCE_SUFFIX}")
        (data / name).touch(mode=0o600)
        (data / name).write_text(text, encoding="utf-8")
        server.hand_over(data / name)


def _device(path: Path) -> int:
    return path.stat().st_dev
