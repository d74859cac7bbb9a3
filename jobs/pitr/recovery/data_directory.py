"""Recovery of a whole server into a data directory that is ready to start.

The WAL is replayed in a temporary server, which is then shut down cleanly. The directory therefore needs no
WAL archive, and a start cannot end up at another point.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from django.contrib.auth.models import User

from jobs.audit import record_action
from jobs.errors import ServiceError
from jobs.host import scratch
from jobs.pgtools.wal.target import Stop
from jobs.pitr.recovery.enqueue import plan_when_stored, require_keys
from jobs.pitr.recovery.replay import Progress, as_recovery_failure, replayed
from jobs.pitr.recovery.target import RecoveryTarget, Route, plan_route
from jobs.pitr.recovery.temporary_server import CAPACITIES, SOURCE_SUFFIX, TemporaryServer, format_settings
from jobs.pitr.retention import hold_retention
from jobs.pitr.servers import require_superuser
from jobs.processors.base import HandBack, JobFailed
from jobs.processors.control import JobControl
from pgbr.postgres.cluster import fsync_directory
from pgbr.postgres.os_user import Account

VERSION_FILE = "PG_VERSION"  # PostgreSQL refuses a directory without it.
STALE_FILES = ("backup_manifest", "backup_label.old", "postmaster.opts", "current_logfiles")
MAIN_CONFIG = f"""\
# Written by pgbr. The source's configuration files end in {SOURCE_SUFFIX}, if it kept them in this directory.
# The server listens only on a socket in this directory. Before you open it to others, replace pg_hba.conf.
# postgresql.auto.conf overrides this file.
"""
# These are in postgresql.auto.conf, so that they still apply after the source's postgresql.conf is put back.
SAFEGUARDS = {
    "archive_mode": "off",
    "max_logical_replication_workers": "0",
    "unix_socket_permissions": "0700",
}
AUTO_CONFIG = """\
# Written by pgbr, so that this server does not write to the source's WAL archive, run its subscriptions, or
# admit other accounts. To lift a setting, run ALTER SYSTEM RESET and restart the server.
"""
HBA_CONFIG = """\
# Written by pgbr. No password is needed, because only this directory's owner can open the socket.
local all all trust
"""


@dataclass(frozen=True)
class DataDirectory:
    """A recovered server's files. `programs` has a matching pg_ctl. `owner` is None for the current user."""

    path: Path
    programs: Path
    owner: Account | None
    route: Route
    stop: Stop


def recover_data_directory(
    target: RecoveryTarget, path: Path, *, by: User, progress: Progress | None = None
) -> DataDirectory:
    """Recover a server into `path`, which must be missing or empty, and is left so after a failure.

    Raise `ServiceError` for a refusal, or `JobFailed`.
    """
    require_superuser(by)
    _require_empty(path)
    plan = plan_when_stored(target.server, at=target.at, point=target.point)
    require_keys(target.server, plan, target.keys)
    _require_space(path, plan.base.data_bytes)
    control, progress = JobControl(), progress or Progress()
    with hold_retention(target.server), as_recovery_failure(control, progress):
        try:
            route = plan_route(target)
        except HandBack:
            raise ServiceError(
                f"The storage {target.server.storage.name!r} is on another host. Run this command there."
            ) from None
        moment = target.point.time if target.point else target.at
        record_action(by, "recover server", target.server, time=str(moment), directory=str(path))
        with (
            scratch.temporary_folder("recover-server") as folder,
            replayed(route, folder, control, progress) as (server, stop),
        ):
            progress.begin("writing")
            _configure(server.data, server.control_data())
            _move(server, path)
    return DataDirectory(path, server.tools.bin, server.account, route, stop)


def _require_empty(path: Path) -> None:
    try:
        if path.is_dir() and not any(path.iterdir()):
            writable = path
        elif os.path.lexists(path):
            raise ServiceError(f"{path} exists and is not an empty directory. Choose another path.")
        elif path.parent.is_dir():
            writable = path.parent
        else:
            raise ServiceError(f"The directory {path.parent} does not exist. Create it first.")
    except OSError as error:
        raise ServiceError(f"{path} cannot be used: {error.strerror or error}.") from error
    if not os.access(writable, os.W_OK | os.X_OK):
        raise ServiceError(f"This account cannot write to {writable}. Choose another path.")


def _require_space(path: Path, needed: int) -> None:
    if shutil.disk_usage(path if path.is_dir() else path.parent).free < needed:
        raise ServiceError(
            f"The disk of {path} has less free space than the base backup needs. Free up space."
        )


def _configure(data: Path, control_data: Mapping[str, str]) -> None:
    """Replace the source's configuration, which may refer to its host's files, ports and libraries."""
    for name in STALE_FILES:
        (data / name).unlink(missing_ok=True)
    settings = {"listen_addresses": "", "unix_socket_directories": ".", "port": "5432"}
    settings |= {name: control_data[label] for name, (label, _) in CAPACITIES.items()}
    files = {
        "postgresql.conf": MAIN_CONFIG + format_settings(settings),
        "postgresql.auto.conf": AUTO_CONFIG + format_settings(SAFEGUARDS),
        "pg_hba.conf": HBA_CONFIG,
        "pg_ident.conf": "",
    }
    for name, text in files.items():
        with suppress(FileNotFoundError):
            (data / name).replace(data / f"{name}{SOURCE_SUFFIX}")
        (data / name).touch(mode=0o600)
        (data / name).write_text(text, encoding="utf-8")
    (data / "pg_tblspc").chmod(0o700)


def _move(server: TemporaryServer, path: Path) -> None:
    """Move the server's files into `path`, which may be a mount point. A partial copy cannot start."""
    _require_empty(path)  # The replay can take hours.
    names = sorted(entry.name for entry in server.data.iterdir() if entry.name != VERSION_FILE)
    existed = path.is_dir()
    try:
        try:
            path.mkdir(mode=0o700, exist_ok=True)
            path.chmod(0o700)
            for name in names:
                shutil.move(server.data / name, path / name)
            _sync_tree(path)  # The temporary server did not sync its writes.
            shutil.move(server.data / VERSION_FILE, path / VERSION_FILE)
            server.hand_over(path.resolve())
            for each in (path / VERSION_FILE, path, path.parent):
                fsync_directory(each)
        except BaseException:
            _remove(path, [VERSION_FILE, *names], keep_folder=existed)
            raise
    except OSError as error:
        raise JobFailed(
            f"The data directory could not be written to {path}: {error.strerror or error}."
        ) from error


def _sync_tree(path: Path) -> None:
    for folder, _, files in os.walk(path):
        for name in (*files, "."):
            fsync_directory(Path(folder, name))


def _remove(path: Path, names: list[str], *, keep_folder: bool) -> None:
    for name in names:
        shutil.rmtree(path / name, ignore_errors=True)
        with suppress(OSError):
            (path / name).unlink()
    if not keep_folder:
        with suppress(OSError):
            path.rmdir()
