"""Compare pgbr's backups, restores and migrations with the PostgreSQL tools alone, at several sizes.

    python -m bench.speed [--size MB ...] [--rounds N] [--methods NAME ...] [--major N] [--json FILE]

pgbr uses its default options, and restores and migrations include ANALYZE on both sides. The methods gzip
and s3 run only at the smallest size. The targets apply to the largest size.
"""

from __future__ import annotations

import argparse
from functools import partial

import bench.disk  # noqa: F401
from bench import data
from bench.installation import house
from bench.methods import COMPARISONS, DEFAULTS, GROWTH, Comparison, Subject, add_options
from bench.processes import MB, own_processes
from bench.report import Section, conclude

BASELINES = DEFAULTS | {
    "parallel": "pg_dump",
    "pg_dump-j2": "pg_dump",
    "gzip": "pg_dump",
    "s3": "pg_dump-s3",
    "pg_restore-j4": "pg_restore",
}
SMALLEST_ONLY = {"gzip", "s3"}
# The targets, as ratios to the baseline.
AIMS = {"backup": 1.05, "parallel": 0.85, "restore": 0.6, "migration": 0.7}
SOURCE_CPU_AIM = 1.2


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.speed", description=__doc__)
    add_options(parser, sizes=[150, 1500], unit="MB", methods=list(BASELINES))
    given = parser.parse_args()
    found, sizes, tables = Comparison(BASELINES), sorted(set(given.size)), []
    with house(given.major, durable=True) as empty, empty.worker() as worker:
        for megabytes in sizes:
            place = empty.with_database(f"shop_{megabytes}", partial(data.fill, megabytes=megabytes))
            size = f"{place.size / MB:,.0f} MB"
            tables.append(f"{data.table_bytes(place.server.url(place.database.name)) / MB:,.0f} MB")
            chosen = [name for name in given.methods if megabytes == sizes[0] or name not in SMALLEST_ONLY]
            found.measure(size, Subject(place, own_processes(worker.pid)), chosen, given.rounds)
    source_cpu = [
        found.row(one, name, source_cpu=True) for one in found.runs for name in ("pg_dump", "backup")
    ]
    targets = [(found.row(size, name), limit) for name, limit in AIMS.items()]
    targets.append((found.row(size, "backup", source_cpu=True), SOURCE_CPU_AIM))
    sections = [
        *found.details(),
        Section("Comparisons", [*found.rows(), *filter(None, source_cpu)], COMPARISONS),
        Section("Growth", list(found.growth()), GROWTH),
    ]
    aims = [row.at_most(limit) for row, limit in targets if row] + found.growth_aims()
    facts = {"server": empty.toolset.label, "rounds": given.rounds, "tables": " and ".join(tables)}
    conclude("speed", sections, aims, given.json, **facts)
    found.exit_if_failed()


if __name__ == "__main__":
    main()
