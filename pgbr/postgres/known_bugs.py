"""Bugs in PostgreSQL's minor releases that silently corrupt what pgbr stores or returns.

docs/postgresql-bugs.md lists the sources. Run `make docs` after changing the table.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from pgbr.postgres.versions import Version, format_version

# The last minor release whose own notes were read. Other fixes are inferred from another version's notes.
NOTES_READ_UNTIL = {15: 20, 17: 12, 18: 7}
SINGLE_NOTES_READ = {(16, 16)}  # Releases whose notes were read without those of the releases before them.


class Component(StrEnum):
    """The PostgreSQL installation whose version decides whether a bug applies."""

    DUMPED_SERVER = "dumped server"
    DUMPED_STANDBY = "dumped standby"
    PITR_SOURCE = "source of base backups"
    RECOVERY_SERVER = "recovery server"
    CLIENT_TOOLS = "client tools"


@dataclass(frozen=True)
class KnownBug:
    """A bug. `effect` is a clause, and `fixed_in` has the first fixed minor release of each major version.

    With minor release 0, only that version's prereleases are affected. A version without an entry is not.
    """

    effect: str
    fixed_in: Mapping[int, int]
    components: tuple[Component, ...]
    workaround: str = ""

    def affects(self, version: Version) -> bool:
        major, minor = version
        return major in self.fixed_in and minor < self.fixed_in[major]

    def fixed_version(self, major: int) -> str:
        return f"{major}.{self.fixed_in[major]}"


INCREMENTALS = KnownBug(
    "incremental base backups can lose rows and bring back deleted ones",
    fixed_in={17: 12, 18: 7, 19: 0},
    components=(Component.PITR_SOURCE,),
)
# An exported snapshot omits a standby's open transactions if one of them has many subtransactions. A session
# that imports it takes them for aborted, and records that in the hint bits of the rows that it reads.
STANDBY_SNAPSHOTS = KnownBug(
    "a parallel dump of a standby can copy the wrong rows and corrupt the standby's own data",
    fixed_in={14: 25, 15: 20, 16: 16, 17: 12, 18: 7, 19: 0},
    components=(Component.DUMPED_STANDBY,),
    workaround="Until then, pgbr dumps it serially. Take your own parallel dumps from the primary.",
)
# The bugs that doctor lists. Skipped incrementals are reported as a problem instead.
WARNING_BUGS = (
    STANDBY_SNAPSHOTS,
    KnownBug(
        "a dumped view or rule with certain rare expressions can change its meaning or fail to restore",
        fixed_in={14: 25, 15: 20, 16: 16, 17: 12, 18: 7, 19: 0},
        components=(Component.DUMPED_SERVER, Component.RECOVERY_SERVER),
    ),
    KnownBug(
        "a base backup can contain a corrupt control or configuration file that changed while it was copied",
        fixed_in={15: 20, 16: 16, 17: 12, 18: 7, 19: 0},
        components=(Component.PITR_SOURCE,),
    ),
    # The notes describe the next two for crash recovery. A base backup's replay also starts at a checkpoint.
    KnownBug(
        "a base backup that starts just as several transactions lock the same row may lose data",
        fixed_in={14: 25, 15: 20, 16: 16, 17: 12, 18: 7, 19: 0},
        components=(Component.PITR_SOURCE,),
    ),
    KnownBug(
        "a base backup that starts just as a prepared transaction is rolled back may keep it prepared",
        fixed_in={14: 25, 15: 20, 16: 16, 17: 12, 18: 7, 19: 0},
        components=(Component.PITR_SOURCE,),
    ),
    KnownBug(
        "WAL replay can mistake a lack of memory for the end of the WAL",
        fixed_in={14: 10, 15: 5, 16: 1},
        components=(Component.RECOVERY_SERVER,),
    ),
    KnownBug(
        "pg_dump writes a wrong value for a sequence that the role may not read",
        fixed_in={18: 2},
        components=(Component.CLIENT_TOOLS,),
    ),
    # 17.7 and 18.1 fixed the omission, 18.4 a lost NO INHERIT, and 18.7 an unquoted constraint name.
    # pg_dump 17 does not write these names.
    KnownBug(
        "pg_dump can omit or alter a NOT NULL constraint in tables that use inheritance",
        fixed_in={17: 7, 18: 7, 19: 0},
        components=(Component.CLIENT_TOOLS,),
    ),
    KnownBug(
        "pg_restore can omit column privileges when it restores selected tables",
        fixed_in={14: 10, 15: 5, 16: 1},
        components=(Component.CLIENT_TOOLS,),
    ),
    KnownBug(
        "pg_restore can lose rows of a dump that loads through the partition root",
        fixed_in={14: 8, 15: 3},
        components=(Component.CLIENT_TOOLS,),
    ),
)


@dataclass(frozen=True)
class ReplayDeadlock:
    """The release `hangs` can wait for its own lock when it replays a multixact of `last_old` or earlier.

    The releases between the two can fail on such WAL, so they are no way out.
    """

    last_old: Version
    hangs: Version
    fixed: Version

    @property
    def cause(self) -> str:
        hangs = format_version(self.hangs)
        last_old = format_version(self.last_old)
        return f"PostgreSQL {hangs} can deadlock when it replays WAL from {last_old} or earlier."


REPLAY_DEADLOCKS = {
    14: ReplayDeadlock(last_old=(14, 20), hangs=(14, 23), fixed=(14, 24)),
    15: ReplayDeadlock(last_old=(15, 15), hangs=(15, 18), fixed=(15, 19)),
    16: ReplayDeadlock(last_old=(16, 11), hangs=(16, 14), fixed=(16, 15)),
}


def bugs_to_warn_of(component: Component, version: Version) -> list[KnownBug]:
    return [bug for bug in WARNING_BUGS if component in bug.components and bug.affects(version)]


def has_standby_snapshot_bug(version: Version) -> bool:
    """Return whether sharing a snapshot can corrupt a standby of this version."""
    major, _ = version
    was_never_fixed = major < min(STANDBY_SNAPSHOTS.fixed_in)
    return was_never_fixed or STANDBY_SNAPSHOTS.affects(version)


def standby_warnings(version: Version) -> list[str]:
    """Return the warning that a standby of this version is dumped serially, if it is."""
    if not has_standby_snapshot_bug(version):
        return []
    major, _ = version
    fixed = STANDBY_SNAPSHOTS.fixed_version(max(major, min(STANDBY_SNAPSHOTS.fixed_in)))
    return [
        f"The source is dumped serially, because a shared snapshot can corrupt a standby on PostgreSQL "
        f"{format_version(version)}. Install {fixed} or later on the standby for parallel dumps and exact "
        "row counts."
    ]


def is_inferred(fixed: Version) -> bool:
    """Return whether the fixes in a release are known only from the notes of other major versions."""
    if fixed in SINGLE_NOTES_READ:
        return False
    major, minor = fixed
    return major not in NOTES_READ_UNTIL or minor > NOTES_READ_UNTIL[major]
