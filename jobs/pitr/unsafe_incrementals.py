"""Unsafe incrementals: those whose files are intact, but from which a recovery can return wrong rows.

The rules read only what the manifests contain, so an import of the storage comes to the same result.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from django.conf import settings

from jobs.models.pitr import BaseBackup, PitrServer
from pgbr.postgres.known_bugs import INCREMENTALS
from pgbr.postgres.versions import format_version, parse_version

FAILED_DRILL = "failed_drill"  # the manifest's key for the id of a drill that found its chain to be wrong
OVERRIDE = "ALLOW_UNSAFE_INCREMENTALS"
OVERRIDE_ADVICE = (
    f"In an emergency, set {OVERRIDE}=true for pgbr's commands, web server and workers, recover into a "
    "copy, and check its rows."
)


@dataclass(frozen=True)
class Flaw:
    """The reason why an incremental is unsafe, as a clause. `is_confirmed` means that a drill has seen it."""

    reason: str
    is_confirmed: bool = False

    @property
    def is_overridden(self) -> bool:
        return settings.ALLOW_UNSAFE_INCREMENTALS and not self.is_confirmed

    @property
    def warning(self) -> str:
        """The warning of a job that takes or reads the incremental all the same."""
        return f"{OVERRIDE} is set, so this job uses an unsafe incremental base backup: {self.reason}."


FOUND_WRONG = Flaw("a drill found that its chain differs from a replay of the WAL", is_confirmed=True)
UNKNOWN_VERSION = Flaw("its chain does not record the PostgreSQL version, which may be one that loses rows")
# A promoted standby may summarize a truncation that it received but never replayed.
NEW_TIMELINE = Flaw("its chain crosses a promotion, after which PostgreSQL can omit changed pages")


class _Link(NamedTuple):
    """The facts about one base backup that decide whether a chain with it is safe."""

    parent_id: UUID | None
    timeline: int
    version: str | None
    failed_drill: str | None


def flaws_of(server: PitrServer) -> dict[UUID, Flaw]:
    """Return the flaw of each of a server's unsafe incrementals by its id, whatever the override says."""
    rows = BaseBackup.objects.filter(server=server).values_list(
        "backup_id",
        "parent_id",
        "timeline",
        "backup__manifest__server_version",
        f"backup__manifest__{FAILED_DRILL}",
    )
    links = {backup_id: _Link(*facts) for backup_id, *facts in rows}
    flaws = {}
    for backup_id, link in links.items():
        if link.parent_id and (flaw := _chain_flaw(backup_id, links)):
            flaws[backup_id] = flaw
    return flaws


def flaw_of(base: BaseBackup) -> Flaw | None:
    """Return the reason why a base backup is unsafe, or None. A full one never is."""
    if base.parent_id is None:
        return None
    return flaws_of(base.server).get(base.backup_id)


def _chain_flaw(backup_id: UUID, links: dict[UUID, _Link]) -> Flaw | None:
    """Check an incremental and everything that it builds on."""
    chain = [links[backup_id]]
    # Imported manifests can form a cycle.
    while (parent_id := chain[-1].parent_id) in links and len(chain) < len(links):
        chain.append(links[parent_id])
    if any(link.failed_drill for link in chain):
        return FOUND_WRONG
    for link in chain:
        if flaw := version_flaw(link.version):
            return flaw
    if chain[-1].parent_id:
        return UNKNOWN_VERSION
    if chain[0].timeline != chain[-1].timeline:
        return NEW_TIMELINE
    return None


def version_flaw(server_version: str | None) -> Flaw | None:
    """Return the flaw of a chain that has a backup from this PostgreSQL version, or None."""
    version = parse_version(server_version)
    if version is None:
        return UNKNOWN_VERSION
    if INCREMENTALS.affects(version):
        return Flaw(f"on PostgreSQL {format_version(version)}, {INCREMENTALS.effect}")
    return None


class UpdateNeeded(NamedTuple):
    """The reason why pgbr takes no incremental from a server, and the update that allows it, as sentences."""

    detail: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.detail} {self.remedy}"


def update_needed(server_version: str) -> UpdateNeeded | None:
    """Return the update that a server needs before pgbr takes incrementals from it, or None."""
    version = parse_version(server_version)
    if version is None or not INCREMENTALS.affects(version) or settings.ALLOW_UNSAFE_INCREMENTALS:
        return None
    major, _ = version
    return UpdateNeeded(
        f"On PostgreSQL {format_version(version)}, {INCREMENTALS.effect}, so pgbr takes none unless "
        f"{OVERRIDE} is set.",
        f"Install PostgreSQL {INCREMENTALS.fixed_version(major)} or later on the server, and on its primary "
        "too if it is a standby.",
    )
