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


NINE_ROUNDS = ("--rounds", "9")
CURVES = ("--svg", "var/bench/growth.svg")
A_TENTH = (
    "1000 10000 100000 --times 50 --wear 5000 --pages 5 --ticks 10 --schedules 1000 10000 "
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
    Bench("speed", "bench.speed", "Backup, restore and migration", full=NINE_ROUNDS),
    Bench("sizes", "bench.sizes", "The main jobs", quick=("--sizes", "1500")),
    Bench("distance", "bench.distance", "A distant database", full=NINE_ROUNDS),
    Bench("documents", "bench.documents", "Migrating documents", full=NINE_ROUNDS),
    Bench("copydb", "bench.copydb", "pgcopydb", full=NINE_ROUNDS),
    Bench("fleet", "bench.fleet", "Many databases", full=NINE_ROUNDS),
    Bench("tables", "bench.tables", "Many tables", full=NINE_ROUNDS),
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
    Bench("history", "bench.history", "Expired runs", full=("--rounds", "15")),
    Bench("archive", "bench.archive", "Large archives", full=("--tables", "300000")),
    Bench("live", "bench.live", "Live updates", quick=("--clients", "50", "500", "--events", "20")),
    Bench("api", "bench.api", "Waiting API clients", full=("--rounds", "15")),
    Bench("pitr", "bench.pitr", "Point-in-time recovery", full=(*NINE_ROUNDS, "--seconds", "300")),
    Bench("large", "bench.large", "Large servers", quick=("--sizes", "150", "1500")),
    Bench("pgbackrest", "bench.pgbackrest", "pgBackRest", full=(*NINE_ROUNDS, "--size", "5000")),
    Bench("indexing", "bench.indexing", "Counting rows", full=("--transactions", "500000")),
    Bench("row_history", "bench.row_history", "Row history", quick=("--sizes", "500", "1000")),
    Bench(
        "web_history",
        "bench.row_history",
        "Searching a web application",
        quick=("--web", "--sizes", "350"),
        full=("--web",),
    ),
    Bench("repair", "bench.repair", "Reverting a transaction", full=NINE_ROUNDS),
    Bench(
        "period", "bench.period", "Reverting a period", quick=("--rows", "500000", "1000000", "--rounds", "1")
    ),
    Bench(
        "repair_cost",
        "bench.repair_cost",
        "The cost of a repair",
        quick=("--sizes", "100", "1000", "--wal", "200", "--rows", "100000"),
    ),
    Bench("shapes", "bench.shapes", "Unusual databases", full=("--scale", "1.5")),
    Bench("storages", "bench.storages", "Azure and SFTP", full=(*NINE_ROUNDS, "--size", "1600")),
    Bench("access", "bench.access", "Access check"),
    Bench("risks", "bench.risks", "Stopping and accepting"),
    Bench("startup", "bench.startup", "Command start-up"),
    Bench("idle", "bench.idle", "Idle", quick=("--seconds", "60"), full=("--seconds", "300")),
)
