"""Compare the duration of a pgbr backup with that of the PostgreSQL tools alone.

    python -m bench.backup [--size MB] [--rounds N] [--major N] [--json FILE]

All methods use the same server, client tools, disk and bucket. A backup to a directory is compared with
`pg_dump -Fc -Z zstd:3 -f FILE`, and a backup to S3 with the same pg_dump piped into boto3's upload_fileobj.
The defaults of comparable tools, `pg_dump -Fc -Z 9` and `pg_dump | gzip`, are also measured. Each round runs
every method once, and every second round reverses the order.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping
from functools import partial
from statistics import median

from bench.compare import LINES, RATIOS, Ratio, ratio, rounds_of, summary
from bench.house import House, house
from bench.processes import MB, own_processes
from bench.report import Aim, Section, add_json_option, at_least, at_most, conclude
from bench.ways import Run, bare_directory, bare_file, bare_s3, gzipped, pgbr

# The targets: the maximum time relative to pg_dump alone, and the minimum speedup over the common default.
AIM, DEFAULT_AIM = 1.05, 3.5
JOBS = 2

OPTIONS = ("-Fc", "-Z", "zstd:3")
BARE_FOLDER, PGBR_FOLDER = "pg_dump -Fc -Z zstd:3 -f FILE", "pgbr to a directory"
BARE_S3, PGBR_S3 = "pg_dump -Fc -Z zstd:3 | upload_fileobj", "pgbr to S3"
BARE_DIRECTORY, PGBR_DIRECTORY = f"pg_dump -Fd -j {JOBS} -Z zstd:3", f"pgbr, directory format, {JOBS} jobs"
DEFAULT, GZIP = "pg_dump -Fc -Z 9 -f FILE", "pg_dump | gzip"


def take_turns(place: House, rounds: int) -> dict[str, list[Run]]:
    """Run every backup method once per round and return the runs by method."""
    with place.worker() as worker:
        pids = own_processes(worker.pid)
        directory = {"format": "directory", "jobs": JOBS, "compress": "zstd:3"}
        ways: dict[str, Callable[[], Run]] = {
            BARE_FOLDER: partial(bare_file, place, *OPTIONS),
            PGBR_FOLDER: partial(pgbr, place, place.folder, pids),
            BARE_S3: partial(bare_s3, place, *OPTIONS),
            PGBR_S3: partial(pgbr, place, place.bucket, pids),
            BARE_DIRECTORY: partial(bare_directory, place, JOBS, "-Z", "zstd:3"),
            PGBR_DIRECTORY: partial(pgbr, place, place.folder, pids, directory),
            DEFAULT: partial(bare_file, place, "-Fc", "-Z", "9"),
            GZIP: partial(gzipped, place),
        }
        return rounds_of(ways, rounds)


def aims(found: Mapping[str, list[Run]], ratios: list[Ratio]) -> list[Aim]:
    reached = [
        at_most(f"backup: {one.of} / {one.to}", one.ratio, AIM, "x", f"{one.lowest:g} to {one.highest:g}")
        for one in ratios[:2]
    ]
    pairs = zip(found[DEFAULT], found[PGBR_FOLDER], strict=True)
    faster = [default.seconds / ours.seconds for default, ours in pairs]
    spread = f"{min(faster):.1f} to {max(faster):.1f}"
    reached.append(at_least(f"backup: speedup over {DEFAULT}", median(faster), DEFAULT_AIM, "x", spread))
    both = zip(found[PGBR_FOLDER], found[DEFAULT], strict=True)
    sizes = [ours.stored / default.stored for ours, default in both]
    reached.append(at_most(f"backup: size of {PGBR_FOLDER} / {DEFAULT}", median(sizes), 1.0, "x"))
    return reached


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.backup", description=__doc__)
    parser.add_argument("--size", type=int, default=1500, help="database size in MB (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each method (default: %(default)s)")
    parser.add_argument(
        "--major", type=int, default=17, help="PostgreSQL major version (default: %(default)s)"
    )
    add_json_option(parser)
    given = parser.parse_args()
    with house(given.major, given.size) as place:
        found = take_turns(place, given.rounds)
        size, tools = f"{place.size / MB:.0f} MB", place.toolset.label
    pairs = ((PGBR_FOLDER, BARE_FOLDER), (PGBR_S3, BARE_S3), (PGBR_DIRECTORY, BARE_DIRECTORY))
    ratios = [ratio(found, ours, bare) for ours, bare in pairs]
    sections = [
        Section("Backup methods", [summary(way, runs) for way, runs in found.items()], LINES),
        Section("Backup time ratios", ratios, RATIOS),
    ]
    facts = {"database": size, "pg_dump": tools, "rounds": given.rounds}
    conclude("backup", sections, aims(found, ratios), given.json, **facts)


if __name__ == "__main__":
    main()
