"""Template context and available actions for a backup's detail page."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

from django.db.models import QuerySet
from django.utils.safestring import SafeString

from jobs import trash
from jobs.admin import copies, formats
from jobs.admin.database_page import facts_of
from jobs.admin.overview import good_backups
from jobs.admin.restore_source import Source
from jobs.copying import lonely
from jobs.models import BackupJob, Database, QueuedJob, RestoreJob
from jobs.models.history import DRILL, Proof
from jobs.models.queue import IN_QUEUE
from jobs.models.selection import covers, preferred
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.flags import DumpFlags
from jobs.pgtools.scope import Coverage
from jobs.pgtools.toolset import Toolset
from jobs.restoring import under_way, unprovable
from jobs.restoring.sealed import sealed_to

MOVING = ("pending", "writing", "deleting")  # Copy states that change without user action.
LATEST = 18  # The client tools version to assume when the server's version is unknown.


def context(backup: BackupJob) -> dict[str, Any]:
    words, command = options(backup)
    shown = copies.shown(backup)
    return {
        "backup": backup,
        "words": words,
        "command": command,
        "copies": shown,
        "lonely": lonely(BackupJob.objects.filter(pk=backup.pk)).get(backup.pk),
        "sealed_to": sealed_to(backup),
        "can_download": can_download(backup),
        "looks_inside": Source(backup).has_contents,
        "can_delete": not undeletable([backup]),
        "leaves_at": trash.leaves_at(backup),
        "newest_good": _newest_good(backup),
        "copies_move": any(each.status in MOVING or each.again or each.copy.verify_wanted for each in shown),
        "can_verify": backup.trashed_at is None and any(each.status == "good" for each in shown),
        "drill": _drills(backup).exclude(proof=None).order_by("-created_at").first(),
        "proof": proof(backup),
        "drilling": under_way(backup),
        "unprovable": unprovable(backup),
    }


def _drills(backup: BackupJob) -> QuerySet[RestoreJob]:
    return RestoreJob.objects.filter(backup=backup, mode=DRILL).defer("log")


def proof(backup: BackupJob) -> SafeString | str:
    """Return the drill result as a badge. A passed drill counts only while a good copy exists."""
    if backup.proof in (Proof.PROVEN, Proof.PARTLY) and not can_download(backup):
        return formats.status("warning", f"no good copy, was {formats.PROOFS[str(backup.proof)][1]}")
    return formats.proof(backup.proof)


def can_download(backup: BackupJob) -> bool:
    return backup.status == "completed" and any(copy.state == "good" for copy in backup.copies.all())


def undeletable(backups: list[BackupJob]) -> list[str]:
    """Return a message for each backup that cannot be deleted because it is unfinished or pinned."""
    ids = [backup.pk for backup in backups]
    jobs = QueuedJob.objects.filter(pk__in=ids, status__in=IN_QUEUE)
    unended = set(jobs.values_list("pk", flat=True))
    return [
        f"{name(each)} has not ended yet: cancel it first."
        if each.pk in unended
        else f"{name(each)} is pinned: unpin it first."
        for each in backups
        if each.pinned or each.pk in unended
    ]


def losses(backup: BackupJob) -> list[str]:
    """Return sentences that describe what is lost if the backup is deleted."""
    stored = [copy for copy in backup.copies.all() if copy.state != "failed"]
    if not stored:
        return [f"{name(backup)}, {backup.status}: its history and log. Nothing is stored of it."]
    places = ", ".join(copy.storage.name for copy in stored)
    lines = [f"{name(backup)}, {formats.size(backup.size)} in {places}, with its history and log."]
    if is_last_good(backup):
        lines.append(f"This is the last good backup of {backup.database_name}: afterwards there is none.")
    elif is_last_good(backup, Coverage.FULL):
        lines.append(f"This is the last full backup of {backup.database_name}: only partial backups remain.")
    elif is_last_good(backup, Coverage.SOME_DATA):
        lines.append(f"This is the last backup of {backup.database_name} that contains data.")
    return lines


def is_last_good(backup: BackupJob, coverage: Coverage = Coverage.NO_DATA) -> bool:
    """Return whether this is the database's only successful backup with at least this coverage."""
    mine = BackupJob.objects.filter(user_id=backup.user_id, database_name=backup.database_name)
    good = good_backups(mine).filter(covers(coverage))
    return good.filter(pk=backup.pk).exists() and not good.exclude(pk=backup.pk).exists()


def _newest_good(backup: BackupJob) -> BackupJob | None:
    """Return the successful backup to suggest instead of a failed or cancelled one, if any."""
    if backup.status not in ("failed", "cancelled") or backup.database_id is None:
        return None
    good = good_backups(BackupJob.objects.filter(user_id=backup.user_id, database_id=backup.database_id))
    return preferred(good.defer("log", "manifest"))


def name(backup: BackupJob) -> str:
    moment = backup.started_at or backup.created_at
    scope = "" if backup.scope.is_full else f" ({backup.scope.label})"
    return f"{backup.database_name} of {formats.exact(moment)}{scope}"


def options(backup: BackupJob) -> tuple[str, str]:
    """Return the backup's options as a description and as a pg_dump command line."""
    try:
        flags = DumpFlags.from_dict(backup.flags)
    except InvalidFlags as error:
        return f"not valid: {error}", ""
    manifest = backup.manifest if isinstance(backup.manifest, dict) else {}
    version = str(manifest.get("client_version") or expected_version(backup.database))
    # The codec that was used depends on the build of pg_dump, not only on its version.
    used = replace(flags, compress=str(manifest.get("compression") or flags.compress))
    try:
        return flags.in_words(), command(used, version)
    except InvalidFlags:
        return flags.in_words(), ""


def expected_version(database: Database | None) -> str:
    """Return the client version that a dump will use: the server's last seen version, or ""."""
    return str(facts_of(database).get("version", "")) if database is not None else ""


def command(flags: DumpFlags, version: str) -> str:
    """Return the command line for the given version of pg_dump.

    It contains no secrets, because connection settings are passed in the environment. Raise InvalidFlags if
    the flags are not valid for that version.
    """
    folder = Path("dump") if flags.format == "directory" else None
    return shlex.join(flags.argv(client_tools(version), folder))


def client_tools(version: str) -> Toolset:
    """Return a placeholder toolset for displaying commands. An empty version means the latest."""
    known = re.match(r"(\d+)\.?(\d*)", version)
    major, minor = (known[1], known[2]) if known else (str(LATEST), "")
    codecs = frozenset({"none", "gzip"} | ({"zstd", "lz4"} if int(major) >= 16 else set()))
    return Toolset(int(major), (int(major), int(minor or 0)), Path(), None, codecs)
