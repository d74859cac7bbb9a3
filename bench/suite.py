"""The list of benchmarks and their arguments for quick and full runs."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Bench:
    """A benchmark with its command-line arguments for a `quick` and a `full` run."""

    name: str
    module: str
    title: str
    quick: tuple[str, ...] = ()
    full: tuple[str, ...] = ()


CURVES = ("--svg", "bench/results/growth.svg")
A_TENTH = (
    "1000 10000 100000 --rounds 4 --times 50 --wear 5000 --pages 5 --ticks 10 --schedules 1000 10000 "
    "--workers 4 --simulated 20 --jobs 1000 --pings 50"
)

SUITE = (
    Bench(
        "queue",
        "bench.queue",
        "Queue",
        quick=("--jobs", "400", "--pings", "150", "--rounds", "5", "--processes", "1"),
        full=("--jobs", "5000", "--pings", "1000", "--rounds", "7"),
    ),
    Bench(
        "backup",
        "bench.backup",
        "Backup",
        quick=("--size", "200", "--rounds", "5"),
        full=("--size", "1500", "--rounds", "5"),
    ),
    Bench(
        "restore",
        "bench.restore",
        "Restore and migration",
        quick=("--size", "100", "--rounds", "5"),
        full=("--size", "1500", "--rounds", "5"),
    ),
    Bench(
        "proof",
        "bench.proof",
        "Fingerprints",
        quick=("--size", "200", "--rounds", "3"),
        full=("--size", "1500", "--rounds", "5"),
    ),
    Bench("memory", "bench.memory", "Memory", quick=("--size", "150"), full=("--size", "2000")),
    Bench(
        "scale",
        "bench.scale",
        "Scale",
        quick=(*A_TENTH.split(), *CURVES),
        full=CURVES,
    ),
    Bench(
        "tick",
        "bench.tick",
        "Schedules",
        quick=("--cases", "distinct expressions, three workers", "a year of missed runs"),
    ),
    Bench("archive", "bench.archive", "Large archives", full=("--tables", "300000")),
    Bench("live", "bench.live", "Live updates", quick=("--clients", "50", "500", "--events", "20")),
    Bench("idle", "bench.idle", "Idle", quick=("--seconds", "30"), full=("--seconds", "300")),
)
