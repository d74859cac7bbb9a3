"""Measure the cost of fingerprints (row counts and checksums) by backing up at each level.

    python -m bench.proof [--size MB] [--rounds N] [--major N] [--json FILE]

Backups go to a directory with the default options, and the levels alternate. The jobs run in this process,
through the same code that a worker uses.
"""

from __future__ import annotations

import argparse
from functools import partial

from bench.compare import LINES, RATIOS, ratio, rounds_of, summary
from bench.house import House, house
from bench.processes import MB
from bench.report import Section, add_json_option, at_most, conclude
from bench.ways import Run, timed

from django.conf import settings  # isort: skip - bench.house must start its database first

from jobs import services
from jobs.models import BackupJob
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun

AIM = 1.05  # The target, relative to the duration of a backup without a fingerprint.
LEVELS = ("off", "counts", "sample", "full")


def backup(place: House, level: str) -> Run:
    settings.FINGERPRINT = level
    job_id = services.enqueue_backup(place.database, {}, by=place.user, storage=place.folder)
    (job,) = claim("backup", 1, "bench")

    def work() -> int:
        JobRun(job).run()
        return BackupJob.objects.get(id=job_id).size or 0

    run = timed(place, work)
    row = BackupJob.objects.get(id=job_id)
    kept = (row.manifest or {}).get("fingerprint")
    if row.status != "completed" or (kept["level"] if kept else "off") != level or (kept and kept["unread"]):
        raise SystemExit(
            f"Bad {level} fingerprint (backup {row.status}): {row.error or row.warnings or kept}"
        )
    place.delete(row)
    return run


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.proof", description=__doc__)
    parser.add_argument("--size", type=int, default=1500, help="database size in MB (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each method (default: %(default)s)")
    parser.add_argument(
        "--major", type=int, default=17, help="PostgreSQL major version (default: %(default)s)"
    )
    add_json_option(parser)
    given = parser.parse_args()
    with house(given.major, given.size) as place:
        found = rounds_of({level: partial(backup, place, level) for level in LEVELS}, given.rounds)
        size, tools = f"{place.size / MB:.0f} MB", place.toolset.label
    ratios = [ratio(found, level, "off") for level in LEVELS[1:]]
    sections = [
        Section("Backups by fingerprint level", [summary(way, runs) for way, runs in found.items()], LINES),
        Section("Fingerprint time ratios", ratios, RATIOS),
    ]
    counts = ratios[0]
    spread = f"{counts.lowest:g} to {counts.highest:g}"
    aims = [
        at_most(
            "fingerprints: backup with row counts / without a fingerprint", counts.ratio, AIM, "x", spread
        )
    ]
    facts = {"database": size, "pg_dump": tools, "rounds": given.rounds}
    conclude("proof", sections, aims, given.json, **facts)


if __name__ == "__main__":
    main()
