"""Measure incremental base backups and the recovery of one small table, on servers of several sizes.

    python -m bench.large [--sizes MB ...] [--rounds N] [--json FILE]

The baselines need `zstd` on PATH.
"""

from __future__ import annotations

import argparse
import os
import shutil
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import bench.disk  # noqa: F401
from bench import large_source
from bench.instance import Instance, allocated_bytes, job_seconds, running_instance
from bench.large_requests import Requests, count_requests
from bench.large_source import CHANGED_PERCENT, query
from bench.physical_methods import pipe
from bench.processes import MB, own_processes, watched
from bench.report import Aim, Section, add_json_option, at_most, conclude
from bench.termination import exit_on_sigterm
from tests import servers

MAJOR = 17
FULL, BARE_FULL = "full backup", "pg_basebackup | zstd"
INCREMENTAL, BARE_INCREMENTAL = "incremental", "pg_basebackup -i | zstd"
RECOVERY = "table recovery"
CHAINED, BARE_UNPACK = "table recovery from the incremental", "zstd -d | tar -x"
SHARE_AIM = 15.0  # percent, of a full backup and of the server
TIME_AIM, MEMORY_AIM = 1.0, 1.25
SMALL_TABLE = """
CREATE TABLE small AS SELECT n AS id, md5(n::text) AS code, md5((-n)::text) AS note
FROM generate_series(1, 80000) AS n;
ALTER TABLE small ADD PRIMARY KEY (id)
"""
CHECKSUM = large_source.checksum_sql("small")


@dataclass(frozen=True)
class Line:
    """One method at one size, in seconds and MB. `space` is stored by a backup, or used by a recovery."""

    server: int
    way: str
    seconds: float
    space: float
    memory: float


class Measurement:
    """The runs on one source server."""

    def __init__(self, source: servers.TestServer, folder: Path) -> None:
        self._source, self._folder = source, folder
        self._size = round(large_source.server_bytes(source) / MB)
        self._checksum = query(source, CHECKSUM)
        self._runs: dict[str, list[tuple[float, float, float]]] = {}

    def run(self, ours: Instance, rounds: int) -> dict[str, Line]:
        source = self._source
        self._bare_backup(BARE_FULL)
        self._bare_unpack()
        self._back_up(FULL, ours)
        moment = large_source.now(source)
        for _ in range(rounds):
            self._recover(RECOVERY, ours, moment)
        large_source.change_rows(source)
        ours.run("list_transactions", "source")  # This waits until the receiver is idle again.
        self._back_up(INCREMENTAL, ours)
        self._bare_backup(BARE_INCREMENTAL, f"--incremental={self._folder}/backup_manifest")
        moment = large_source.now(source)
        for _ in range(rounds):
            self._recover(CHAINED, ours, moment)
        return {
            way: Line(self._size, way, *(round(median(values), 2) for values in zip(*runs, strict=True)))
            for way, runs in self._runs.items()
        }

    def _record(self, way: str, seconds: float, space: int, memory: float = 0.0) -> None:
        self._runs.setdefault(way, []).append((seconds, space / MB, memory))
        worker = f", worker {memory:.0f} MB" if memory else ""
        print(f"{self._size} MB, {way}: {seconds:.2f} s, {space / MB:.1f} MB{worker}", flush=True)
        os.sync()  # Its writes must not slow down the next run.

    def _back_up(self, way: str, instance: Instance) -> None:
        with watched(own_processes(instance.worker), 0.2) as watch:
            url = self._source.url("source")
            job = instance.protect(url) if way == FULL else instance.back_up("--incremental")
        newest = instance.result("pitr_status", "source")["base_backups"][-1]
        if bool(newest["parent"]) != (way == INCREMENTAL):
            raise SystemExit(f"The {way} is of another kind: {newest}")
        self._record(way, job_seconds(job), job["size"], watch.highest.total)

    def _recover(self, way: str, instance: Instance, moment: str) -> None:
        query(self._source, "TRUNCATE small")
        options = ("--at", moment, "--into", "source", "--table", "small", "--yes", "--wait")
        with watched(own_processes(instance.worker), 0.2) as watch, instance.scratch_samples() as samples:
            job = instance.result("enqueue_recovery", "source", *options)
        if query(self._source, CHECKSUM) != self._checksum:
            raise SystemExit(f"The rows after the {way} differ from the original ones.")
        self._record(way, job_seconds(job), max(samples), watch.highest.total)
        # The table that is kept for Undo would count as a change in the incremental.
        instance.run("undo_restore", job["id"], "--drop", "--yes")

    def _bare_backup(self, way: str, *options: str) -> None:
        path, cluster = self._folder / "bare.tar.zst", self._source.cluster
        argv = [str(cluster.tools.bin / "pg_basebackup"), "-d", self._source.url("source"), *options]
        argv += ["-Ft", "-D", "-", "-X", "none", "-c", "fast"]
        started = time.monotonic()
        with path.open("wb") as file:
            pipe(argv, ["zstd", "-q", "-3", "-T2"], file.fileno(), cluster.tools.environment())
            os.fsync(file.fileno())
        self._record(way, time.monotonic() - started, path.stat().st_size)

    def _bare_unpack(self) -> None:
        path, data, started = self._folder / "bare.tar.zst", self._folder / "data", time.monotonic()
        data.mkdir()
        pipe(["zstd", "-dc", str(path)], ["tar", "-x", "-C", str(data)])
        seconds, space = time.monotonic() - started, allocated_bytes(data)
        shutil.move(data / "backup_manifest", self._folder)
        shutil.rmtree(data)
        path.unlink()
        self._record(BARE_UNPACK, seconds, space)


def measure(megabytes: int, given: argparse.Namespace) -> tuple[dict[str, Line], list[Requests], str]:
    """Return the results at one size, the requests if it is the smallest, and the server's version."""
    with ExitStack() as stack:
        source = servers.private(MAJOR)
        stack.callback(servers.discard, source)
        large_source.fill(source, megabytes, summarize_wal="on")
        query(source, SMALL_TABLE, "VACUUM (FREEZE, ANALYZE) small", "CHECKPOINT")
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with running_instance(ALLOW_UNSAFE_INCREMENTALS="true") as ours:
            lines = Measurement(source, folder).run(ours, given.rounds)
        requests = count_requests(source) if megabytes == min(given.sizes) else []
        return lines, requests, ".".join(map(str, source.version))


def aims_of(small: dict[str, Line], large: dict[str, Line]) -> list[Aim]:
    size = large[FULL].server
    aims = [
        at_most(f"{INCREMENTAL} / {FULL}", 100 * large[INCREMENTAL].space / large[FULL].space, SHARE_AIM, "%")
    ]
    for way in (RECOVERY, CHAINED):
        aims += [
            at_most(f"scratch space of the {way} / server", 100 * large[way].space / size, SHARE_AIM, "%"),
            at_most(f"{way} / {BARE_UNPACK}", large[way].seconds / large[BARE_UNPACK].seconds, TIME_AIM, "x"),
        ]
    if small is not large:
        growth = round(size / small[FULL].server, 1)
        for way in (FULL, INCREMENTAL, RECOVERY, CHAINED):
            for column, limit in (("seconds", growth), ("space", growth), ("memory", MEMORY_AIM)):
                factor = getattr(large[way], column) / getattr(small[way], column)
                if column != "space" or way in (RECOVERY, CHAINED):
                    aims.append(at_most(f"growth of the {way}: {column}", factor, limit, "x"))
    return aims


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.large", description=__doc__)
    add = parser.add_argument
    add("--sizes", type=int, nargs="+", default=[500, 5000], metavar="MB", help="default: 500 5000")
    add("--rounds", type=int, default=5, help="runs of each recovery (default: %(default)s)")
    add_json_option(parser)
    given = parser.parse_args()
    exit_on_sigterm()
    found, requests, versions = zip(*(measure(size, given) for size in sorted(given.sizes)), strict=True)
    note = (
        "In seconds and MB. `space` is a backup's stored size, or a recovery's peak scratch space. `memory` "
        "is the worker's peak, without its temporary server and client tools. Recoveries are medians."
    )
    sections = [
        Section("Sizes", [line for lines in found for line in lines.values()], note),
        Section("Requests", requests[0], "S3 requests for base backups. `downloaded` is in MB, with WAL."),
    ]
    facts = {
        "server": versions[0],
        "rounds": given.rounds,
        "changed": CHANGED_PERCENT,
    }
    conclude("large", sections, aims_of(found[0], found[-1]), given.json, **facts)


if __name__ == "__main__":
    main()
