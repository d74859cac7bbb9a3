"""Chains of base backups: a full one, and the incrementals that each build on the one before."""

from __future__ import annotations

import shlex
from uuid import UUID

from jobs.errors import Conflict
from jobs.models.pitr import BaseBackup, IncrementalBasis, PitrServer
from jobs.pitr.unsafe_incrementals import Flaw, UpdateNeeded, flaw_of, update_needed, version_flaw
from jobs.pitr.windows import OLDEST_FIRST, chains_of, complete_bases, intact_bases
from pgbr.crypto import age
from pgbr.invocation import command
from pgbr.postgres.versions import parse_version

FIRST_MAJOR = 17  # with incremental base backups
# A recovery reads the whole chain. This allows daily incrementals between monthly full backups.
MAX_INCREMENTALS = 40
SUMMARIZE_SQL = "ALTER SYSTEM SET summarize_wal = on; SELECT pg_reload_conf();"
SUMMARIZE_ADVICE = (
    f"As a PostgreSQL superuser on the server that is backed up, run one statement at a time: {SUMMARIZE_SQL}"
)


class NoParent(Conflict):
    """An incremental is not possible now. The message gives the reason as a clause."""


def kind_of(base: BaseBackup) -> dict[str, str | None]:
    """Return a base backup's kind as JSON values. `full_because` is why an incremental was refused."""
    reason = (base.backup.manifest or {}).get("full_because")
    return {
        "kind": "incremental" if base.parent_id else "full",
        "parent": str(base.parent_id) if base.parent_id else None,
        "full_because": reason if isinstance(reason, str) and reason else None,
    }


def describe_kind(base: BaseBackup, flaw: Flaw | None = None) -> str:
    if flaw:
        return f"incremental, builds on {base.parent_id}. It is unsafe: {flaw.reason}."
    if base.parent_id:
        return f"incremental, builds on {base.parent_id}"
    reason = kind_of(base)["full_because"]
    return f"full. {reason}" if reason else "full"


def why_skipped(server: PitrServer) -> str:
    """Return why the server's scheduled incrementals are skipped, or ""."""
    if not (server.enabled and server.incremental_cron and server.major):
        return ""
    if server.major < FIRST_MAJOR:
        return f"Incrementals need PostgreSQL {FIRST_MAJOR} or later."
    if server.incrementals_stopped_by:
        return f"A drill found an incremental to be wrong. {resume_advice(server)}"
    if update := pending_update(server):
        return str(update)
    if server.source_settings.get("summarize_wal") == "off":
        return f"Incrementals need summarize_wal. {SUMMARIZE_ADVICE}"
    return ""


def resume_advice(server: PitrServer) -> str:
    return (
        "Install the newest minor release of PostgreSQL on the server and on any primary, then run "
        f"`{command('pitr resume-incrementals')} {shlex.quote(server.name)}`."
    )


def pending_update(server: PitrServer) -> UpdateNeeded | None:
    """Return the update that a server needs for incrementals, going by its last known version."""
    version = server.server_version
    if not version and (newest := intact_bases(server).last()):
        version = newest.backup.manifest_dict.get("server_version", "")
    return update_needed(version)


def missing_links(server: PitrServer) -> tuple[list[UUID], int]:
    """Return the lost backups that intact incrementals build on, and how many of those are unusable."""
    parents = dict(intact_bases(server).values_list("backup_id", "parent_id"))
    missing = [parent for parent in dict.fromkeys(parents.values()) if parent and parent not in parents]
    return missing, len(parents) - complete_bases(server).count() if missing else 0


def is_newest_broken(server: PitrServer) -> bool:
    """Return whether the newest base backup is an incremental whose chain has lost a file."""
    newest = BaseBackup.objects.filter(server=server, backup__trashed_at=None).order_by(*OLDEST_FIRST).last()
    return bool(newest and newest.parent_id and not complete_bases(server).contains(newest))


def lineage_of(base: BaseBackup) -> list[BaseBackup]:
    """Return the backups that a recovery from `base` combines, the full one first. Raise `Conflict`."""
    usable = {each.backup_id: each for each in intact_bases(base.server)} if base.parent_id else {}
    found = [base]
    while parent_id := found[0].parent_id:
        if parent_id not in usable:
            raise Conflict(f"The base backup {parent_id}, which {base.backup_id} builds on, is lost.")
        found.insert(0, usable.pop(parent_id))
    return found


def choose_parent(server: PitrServer, version: str, timeline: int) -> tuple[BaseBackup, IncrementalBasis]:
    """Return the backup that the next incremental builds on, or raise `NoParent`.

    `version` and `timeline` are those that the server has now.
    The stored WAL must be continuous from it. Across a gap, the server may have been reset to a snapshot,
    which PostgreSQL cannot tell from its own history. Retention relies on the parent being the newest backup.
    """
    if (server.major or 0) < FIRST_MAJOR:
        raise NoParent(f"incrementals need PostgreSQL {FIRST_MAJOR} or later")
    if server.incrementals_stopped_by:
        raise NoParent("a drill found one to be wrong, and incrementals have not been resumed since")
    basis = IncrementalBasis.objects.filter(server=server).first()
    if basis is None:
        raise NoParent("there is no earlier base backup to build on")
    parent = complete_bases(server).last()
    if parent is None or parent.backup_id != basis.backup_id:
        raise NoParent("the previous base backup or one that it builds on is missing, corrupt or imported")
    chains = chains_of(server)
    if not chains or parent not in chains[-1].all_bases:
        raise NoParent("the previous base backup is not in the newest recovery window")
    # A standby's backup can start on one timeline and end on the next.
    if parent.timeline != timeline or any(parent.start_lsn < switch for _, switch in chains[-1].ancestors):
        raise NoParent("the server has switched to a new timeline since the previous base backup began")
    if len(lineage_of(parent)) > MAX_INCREMENTALS:
        raise NoParent(f"the chain already has {MAX_INCREMENTALS} incrementals")
    manifest = parent.backup.manifest or {}
    if set(manifest.get("sealed") or ()) != set(age.parse_public_keys(server.storage.seal_to)):
        raise NoParent("the storage's encryption has changed since the previous base backup")
    # pg_checksums rewrites every page without writing WAL, so an incremental would miss that.
    states = {each.get("data_checksums") for each in (manifest.get("settings") or {}, server.source_settings)}
    if states == {"on", "off"}:
        raise NoParent("data checksums were enabled or disabled since the previous base backup")
    if parse_version(manifest.get("server_version")) != parse_version(version):
        raise NoParent("the server's version has changed since the previous base backup")
    flaw = flaw_of(parent) or version_flaw(version)
    if flaw and not flaw.is_overridden:
        raise NoParent(f"it would be unsafe: {flaw.reason}")
    return parent, basis
