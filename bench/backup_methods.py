"""The backup methods that are compared. Each call times one run."""

from __future__ import annotations

import resource
import shutil
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.installation import Installation
from bench.processes import children, cpu
from jobs.models import Storage
from tests.waiting import until

PARALLEL = {"jobs": "auto"}


@dataclass(frozen=True)
class Run:
    """The measurements of one run. Times are in seconds, and `stored` is in bytes.

    For pgbr, `seconds` runs from the job's start to its completion, as recorded in its history row, and
    `waited` runs from enqueueing to completion. `cpu` is the CPU time of pgbr's processes (for boto3, of the
    calling process), `tools_cpu` that of pg_dump and other subprocesses, and `server_cpu` that of the source
    server's sessions. Only `bench.fleet` measures `connections` and `gap`.
    """

    seconds: float
    waited: float
    cpu: float
    tools_cpu: float
    server_cpu: float
    stored: int
    connections: float = 0.0
    gap: float = 0.0


def bare_file(place: Installation, *options: str) -> Run:
    """Time pg_dump writing to a file, which it syncs to disk as pgbr does."""
    file = place.scratch / "bare.dump"
    return _time_and_delete(file, place, lambda: _check(place, _pg_dump(place, *options, "-f", str(file))))


def bare_directory(place: Installation, jobs: int, *options: str) -> Run:
    folder = place.scratch / "bare.dir"
    dump = _pg_dump(place, "-Fd", f"--jobs={jobs}", *options, "-f", str(folder))
    return _time_and_delete(folder, place, lambda: _check(place, dump))


def bare_s3(place: Installation, *options: str) -> Run:
    """Time pg_dump piped into boto3's upload_fileobj.

    The client is created before timing starts, as it would be in a script that uploads several dumps.
    """
    client, bucket = place.s3.client(), place.bucket.bucket

    def dump() -> int:
        dumping = _pg_dump(place, *options)
        with subprocess.Popen(dumping, env=place.environment, stdout=subprocess.PIPE) as child:
            assert child.stdout is not None
            client.upload_fileobj(child.stdout, bucket, "bare.dump")
        if child.returncode:
            raise SystemExit("pg_dump failed")
        return int(client.head_object(Bucket=bucket, Key="bare.dump")["ContentLength"])

    try:
        return timed(place, dump)
    finally:
        client.delete_object(Bucket=bucket, Key="bare.dump")


def pgbr(
    place: Installation,
    storage: Storage,
    pids: Sequence[int],
    flags: Mapping[str, Any] | None = None,
    *,
    keep: bool = False,
) -> Run:
    """Time a pgbr backup through the queue. `pids` are the worker's processes."""
    before, server = cpu(pids), server_cpu_seconds(place)
    queued, row = place.back_up(storage, flags)
    spent = cpu(pids).since(before)
    assert row.started_at is not None
    assert row.completed_at is not None
    if not keep:
        place.delete(row)
    return Run(
        seconds=(row.completed_at - row.started_at).total_seconds(),
        waited=(row.completed_at - queued.created_at).total_seconds(),
        cpu=spent.own,
        tools_cpu=spent.tools,
        server_cpu=server_cpu_seconds(place) - server,
        stored=row.size or 0,
    )


def _pg_dump(place: Installation, *options: str) -> list[str]:
    return [str(place.toolset.tool("pg_dump")), *options]


def _check(place: Installation, command: list[str]) -> None:
    subprocess.run(command, env=place.environment, check=True)


def _time_and_delete(target: Path, place: Installation, work: Callable[[], None]) -> Run:
    """Time `work`, which writes the file or directory `target`, and then delete `target`."""

    def stored() -> int:
        work()
        files = target.rglob("*") if target.is_dir() else [target]
        return sum(file.stat().st_size for file in files)

    try:
        return timed(place, stored)
    finally:
        if target.is_dir():
            shutil.rmtree(target)
        target.unlink(missing_ok=True)


def server_cpu_seconds(place: Installation) -> float:
    """Wait until the source server has no sessions, and return their total CPU seconds so far.

    Sessions are children of the postmaster, so their CPU time is only added to its total after they exit.
    """
    until(lambda: not _sessions(place.postmaster), "the server's sessions have ended")
    return cpu([place.postmaster]).tools


def _sessions(postmaster: int) -> list[int]:
    """Return the pids of TCP sessions, and of exited children that have not been reaped yet."""
    return [pid for pid in children(postmaster) if (title := _title(pid)) == b"" or b" 127.0.0.1(" in title]


def _title(pid: int) -> bytes:
    """Return the process title, which is empty if the process has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


def timed(place: Installation, work: Callable[[], int]) -> Run:
    """Time `work`, which must return the number of bytes stored."""
    own, tools, server = (
        _cpu_seconds(resource.RUSAGE_SELF),
        _cpu_seconds(resource.RUSAGE_CHILDREN),
        server_cpu_seconds(place),
    )
    start = time.monotonic()
    stored = work()
    seconds = time.monotonic() - start
    return Run(
        seconds=seconds,
        waited=seconds,
        cpu=_cpu_seconds(resource.RUSAGE_SELF) - own,
        tools_cpu=_cpu_seconds(resource.RUSAGE_CHILDREN) - tools,
        server_cpu=server_cpu_seconds(place) - server,
        stored=stored,
    )


def _cpu_seconds(who: int) -> float:
    usage = resource.getrusage(who)
    return usage.ru_utime + usage.ru_stime
