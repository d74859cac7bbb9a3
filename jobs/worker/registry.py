"""The registry of live worker processes, stored in the worker_processes table.

Each process records its heartbeat there. The upkeep process also records diagnostic facts about its host.
"""

from __future__ import annotations

import logging
import os
import resource
import secrets
import socket
from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import UUID

from django.conf import settings
from django.db import transaction
from django.db.models import Q, QuerySet
from django.db.models.functions import Now
from django.db.utils import OperationalError

from jobs.catalog.directory_reports import FACT, directory_facts
from jobs.metadata.locks import is_lock_timeout, lock_timeout
from jobs.metadata.sql import fetch_rows
from jobs.models import WorkerProcess
from jobs.models.worker import UPKEEP
from jobs.runtime.host_identity import home_name
from jobs.runtime.programs import client_majors, recovery_features
from jobs.runtime.scratch import free_bytes
from pgbr.version import fingerprint

# Forked processes inherit this token. Host name and pid do not identify a worker, because containers can
# share both.
_WORKER_TOKEN = secrets.token_hex(4)

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class ProcessIdentity:
    """The identity of a queue or upkeep process.

    `name` is unique per start and is stored in locked_by. `client_majors` are the major versions of the
    available client tools. `supervisor` is the supervisor's pid, recorded before the fork: if the supervisor
    died, a later getppid() would return the process that adopted this one.
    """

    name: str
    role: str
    concurrency: int = 0
    client_majors: tuple[int, ...] = ()
    supervisor: int = field(default_factory=os.getppid)


def new_process_name(role: str) -> str:
    """Return a unique name for a child process that is about to be started."""
    return f"{socket.gethostname()[-150:]}:{os.getpid()}:{role}:{_WORKER_TOKEN}-{secrets.token_hex(4)}"


@lock_timeout()
def record_heartbeat(
    identity: ProcessIdentity, *, stopping: bool = False, locked_claims: Collection[UUID] = ()
) -> None:
    """Record that the process is alive, creating its row if needed. Skip the update if the row is locked.

    `locked_claims` are the claims whose queue rows were locked during the last job heartbeat. The reaper
    treats their jobs as alive for as long as this process is.
    """
    facts = {} if identity.role == UPKEEP else {"facts": {"locked_claims": sorted(map(str, locked_claims))}}
    own_row = WorkerProcess.objects.filter(name=identity.name)
    try:
        if not own_row.update(heartbeat_at=Now(), stopping=stopping, **facts):
            WorkerProcess.objects.create(
                name=identity.name,
                host=socket.gethostname(),
                pid=os.getpid(),
                role=identity.role,
                concurrency=identity.concurrency,
                client_majors=list(identity.client_majors),
                **facts,
            )
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
        log.warning("heartbeat skipped: another session has locked the row of process %s", identity.name)


def has_recent_heartbeat() -> Q:
    """Return a filter for processes with a heartbeat within STALE_SECONDS, by the database's clock."""
    return Q(heartbeat_at__gte=Now() - timedelta(seconds=settings.STALE_SECONDS))


@lock_timeout()
def unregister(identity: ProcessIdentity) -> None:
    WorkerProcess.objects.filter(name=identity.name).delete()


def purge_dead() -> int:
    """Delete the rows of processes with no heartbeat for 10 times STALE_SECONDS (upkeep task)."""
    silent = timedelta(seconds=10 * settings.STALE_SECONDS)
    return _delete_unlocked(WorkerProcess.objects.filter(heartbeat_at__lt=Now() - silent))


@lock_timeout()
def remove_exited() -> int:
    """Delete the rows of this worker's processes that have exited, and return their number.

    Otherwise a queue would appear to be served until the heartbeat timeout. The supervisor cannot do this,
    because it has no database connection.
    """
    siblings = _siblings()
    exited = [name for name, pid in siblings.values_list("name", "pid") if not _is_running(pid)]
    return _delete_unlocked(siblings.filter(name__in=exited)) if exited else 0


def _siblings() -> QuerySet[WorkerProcess]:
    """Return the processes of this worker."""
    return WorkerProcess.objects.filter(host=socket.gethostname(), name__contains=f":{_WORKER_TOKEN}-")


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError, PermissionError:  # A process of another user has reused the pid.
        return False
    return True


@transaction.atomic
def _delete_unlocked(processes: QuerySet[WorkerProcess]) -> int:
    unlocked = list(processes.select_for_update(skip_locked=True).values_list("id", flat=True))
    return WorkerProcess.objects.filter(id__in=unlocked).delete()[0]


def report_host_facts() -> int:
    """Store the host facts in this process's worker_processes row, if the row exists yet.

    This upkeep task is separate from the heartbeat, so that a hung file system cannot delay heartbeats.
    It also records the client tools of the worker's processes, because a job can install some.
    """
    majors = client_majors()
    _siblings().exclude(client_majors=majors).update(client_majors=majors)
    own_row = WorkerProcess.objects.filter(host=socket.gethostname(), pid=os.getpid(), role=UPKEEP)
    return own_row.update(facts=host_facts())


def host_facts() -> dict[str, Any]:
    """Return diagnostic facts about this worker's host as a JSON-compatible dictionary.

    - `code`: the fingerprint of the loaded source code.
    - `config`: the name of the file in PGBR_CONFIG, if any.
    - `home`: the identifier of this host's PGBR_HOME (see `jobs.runtime.host_identity`).
    - `clock_ahead`: the seconds by which the local clock is ahead of the database's.
    - `directories`: what this host sees at the paths of the local storages.
    - `open_files`: the limit on open files.
    - `recovery_features`: the build features of the server programs, by major version.
    - `scratch`, `scratch_free`: the temporary directory and its free bytes (None if unknown).
    """
    return {
        "code": fingerprint(),
        "config": Path(settings.PGBR_CONFIG).name,
        "home": home_name(),
        "clock_ahead": clock_ahead(),
        FACT: directory_facts(),
        "open_files": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "recovery_features": recovery_features(),
        "scratch": str(settings.SCRATCH_FOLDER),
        "scratch_free": _temporary_free_bytes(),
    }


def clock_ahead() -> float:
    """Return the seconds by which this host's clock is ahead of the database's."""
    database_time: datetime = fetch_rows("SELECT clock_timestamp() AS now", {})[0]["now"]
    return (datetime.now(UTC) - database_time).total_seconds()


def _temporary_free_bytes() -> int | None:
    try:
        return free_bytes(settings.SCRATCH_FOLDER)
    except OSError:
        return None
