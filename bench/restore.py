"""Compare the duration of pgbr restores and migrations with that of the PostgreSQL tools alone.

    python -m bench.restore [--size MB] [--rounds N] [--major N] [--jobs N] [--json FILE]

All methods use the same server, client tools and disk. A restore from a backup directory into a new database
is compared with `createdb` and `pg_restore -j N FILE`, a streamed restore (one job) with `pg_restore < FILE`,
and a migration with `pg_dump -Fc -Z0 | pg_restore`. A staged migration is compared with `pg_dump -Fd -j N`
followed by `pg_restore -j N`, with the pipe, and with pgcopydb if it is installed and supports the server.
The target database is on the source server, and no method runs ANALYZE. Each round runs every method once,
and every second round reverses the order.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial

from bench.arrivals import (
    bare_migration,
    bare_restore,
    bare_staged_migration,
    copydb,
    migration,
    restore,
)
from bench.compare import LINES, RATIOS, ratio, rounds_of, summary
from bench.house import House, house
from bench.processes import MB, own_processes
from bench.report import Section, add_json_option, at_most, conclude
from bench.ways import Run
from jobs.models import BackupJob

AIM = 1.05  # The target, relative to the duration of the PostgreSQL tools alone.
MIGRATION, STAGED = "pgbr, migration", "pgbr, staged migration"
PIPE, COPYDB = "pg_dump | pg_restore", "pgcopydb clone"


def ways_of(place: House, backup: BackupJob, jobs: int, pids: Sequence[int]) -> dict[str, Callable[[], Run]]:
    """Return the methods by name, with each pgbr method followed by its baseline."""
    return {
        f"pgbr, {jobs} jobs": partial(restore, place, backup, {"jobs": jobs}, pids),
        f"pg_restore -j {jobs} FILE": partial(bare_restore, place, backup, jobs),
        "pgbr, streamed": partial(restore, place, backup, {"jobs": 1}, pids),
        "pg_restore < FILE": partial(bare_restore, place, backup, 1),
        MIGRATION: partial(migration, place, pids),
        PIPE: partial(bare_migration, place),
        STAGED: partial(migration, place, pids, staged_jobs=jobs),
        f"pg_dump -Fd -j {jobs}, pg_restore -j {jobs}": partial(bare_staged_migration, place, jobs),
    }


def rival(place: House, jobs: int) -> tuple[dict[str, Callable[[], Run]], str]:
    """Return pgcopydb as an additional method if it is installed and works, and a note about it."""
    if shutil.which("pgcopydb") is None:
        return {}, "pgcopydb is not installed."
    try:
        copydb(place, jobs)
    except subprocess.CalledProcessError as error:
        said = [line for line in error.stderr.splitlines() if "ERROR" in line] or ["no error message"]
        print(f"pgcopydb failed: {said[0]}", file=sys.stderr)
        return (
            {},
            f"The installed pgcopydb cannot copy a PostgreSQL {place.toolset.major} database.",
        )
    version = subprocess.run(["pgcopydb", "--version"], check=True, capture_output=True, text=True)
    return {COPYDB: partial(copydb, place, jobs)}, f"{version.stdout.splitlines()[0]}."


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.restore", description=__doc__)
    parser.add_argument("--size", type=int, default=1500, help="database size in MB (default: %(default)s)")
    parser.add_argument(
        "--rounds", type=int, default=5, help="runs of each measurement (default: %(default)s)"
    )
    parser.add_argument(
        "--major", type=int, default=17, help="PostgreSQL major version (default: %(default)s)"
    )
    parser.add_argument("--jobs", type=int, default=2, help="number of parallel jobs (default: %(default)s)")
    add_json_option(parser)
    given = parser.parse_args()
    with house(given.major, given.size) as place, place.worker() as worker:
        _, backup = place.back_up(place.folder)
        ways = ways_of(place, backup, given.jobs, own_processes(worker.pid))
        another, note = rival(place, given.jobs)
        found = rounds_of(ways | another, given.rounds)
        facts = {
            "database": f"{place.size / MB:.0f} MB",
            "pg_restore": place.toolset.label,
            "rounds": given.rounds,
        }
    names = list(ways)
    pairs = list(zip(names[::2], names[1::2], strict=True))
    ratios = [ratio(found, ours, bare) for ours, bare in pairs]
    beside = [ratio(found, STAGED, other) for other in (PIPE, *another)]
    aims = [
        at_most(f"restore: {one.of} / {one.to}", one.ratio, AIM, "x", f"{one.lowest:g} to {one.highest:g}")
        for one in ratios
    ]
    sections = [
        Section("Restore and migration methods", [summary(way, runs) for way, runs in found.items()], LINES),
        Section("Restore and migration time ratios", [*ratios, *beside], f"{RATIOS} {note}"),
    ]
    conclude("restore", sections, aims, given.json, **facts)


if __name__ == "__main__":
    main()
