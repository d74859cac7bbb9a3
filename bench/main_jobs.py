"""The five main jobs, each with the plain tools that do the same, for `bench.sizes` and `bench.distance`."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Collection
from dataclasses import dataclass

from bench import backup_methods, physical_methods
from bench.backup_methods import Run
from bench.large_source import checksum_sql
from bench.methods import METHODS, Subject
from jobs.models import BackupJob


@dataclass(frozen=True)
class MainJob:
    """A job of pgbr and its baseline. Jobs of one `group` run in turn, each on the previous one's result."""

    name: str
    group: str
    baseline: str
    ours: Callable[[Subject], Run]
    bare: Callable[[Subject], Run]

    def run(self, subject: Subject, *, is_ours: bool) -> Run:
        return self.ours(subject) if is_ours else self.bare(subject)

    def clean_up(self, subject: Subject, table: str) -> None:
        """Compare `table` in a recovered server with the source, and delete that server."""
        if self.name == "recovery":
            physical_methods.check_and_delete_recovered(subject.place, checksum_sql(table))


def _back_up_and_keep(subject: Subject) -> Run:
    """Time a backup, which the restores then read."""
    run = backup_methods.pgbr(subject.place, subject.place.folder, subject.pids, keep=True)
    subject.backup = BackupJob.objects.latest("created_at")
    return run


JOBS = (
    MainJob("backup", "backup", METHODS["pg_dump"].label, _back_up_and_keep, METHODS["pg_dump"].run),
    MainJob("restore", "restore", "`pg_restore`", METHODS["restore"].run, METHODS["pg_restore"].run),
    MainJob("migration", "migration", METHODS["pipe"].label, METHODS["migration"].run, METHODS["pipe"].run),
    # These come last, because pgbr would otherwise stream the WAL of the restores.
    MainJob(
        "base backup",
        "physical",
        "`pg_basebackup | zstd`",
        lambda on: physical_methods.base_backup(on.place),
        lambda on: physical_methods.bare_base_backup(on.place),
    ),
    MainJob(
        "recovery",
        "physical",
        "`zstd -d | tar -x`, start and stop",
        lambda on: physical_methods.recovery(on.place),
        lambda on: physical_methods.bare_recovery(on.place),
    ),
)
GROUPS = list(dict.fromkeys(job.group for job in JOBS))


def groups(names: Collection[str]) -> list[list[MainJob]]:
    """Return the jobs of each named group, in the order in which they must run."""
    found: dict[str, list[MainJob]] = {}
    for job in JOBS:
        if job.group in names:
            found.setdefault(job.group, []).append(job)
    return list(found.values())


def add_jobs_option(parser: argparse.ArgumentParser) -> None:
    meaning = "physical is the base backup with its recovery (default: all)"
    parser.add_argument("--jobs", nargs="+", choices=GROUPS, default=GROUPS, help=meaning)
