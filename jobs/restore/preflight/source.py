"""Pre-flight warnings about the backup itself, whatever the target is."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.catalog.artifact import Artifact
from jobs.models.history import Proof
from jobs.pgtools.dump.missing_rows import MissingRows
from jobs.restore.preflight.finding import Finding


def check_backup(stored: Artifact) -> Iterator[Finding]:
    for warning in MissingRows.from_manifest(stored.manifest).warnings():
        yield Finding("warn", "Some rows are missing from this backup", warning)
    backup = stored.copy.backup if stored.copy is not None else None
    if backup is not None and backup.alarm and backup.alarm_seen_at is None:
        yield Finding(
            "warn",
            "This backup contains much less than the backups before it",
            " ".join(backup.alarm),
            "If it was taken after the data was lost, restore an earlier one"
            + (f", such as {backup.alarm_holds}." if backup.alarm_holds else "."),
        )
    if backup is not None and backup.proof == Proof.FAILED:
        when = f" on {backup.proof_at:%Y-%m-%d %H:%M} UTC" if backup.proof_at else ""
        yield Finding(
            "warn",
            f"This backup failed its restore drill{when}",
            "The restore may fail, or its result may differ from the database that was backed up.",
            "See the drill's result on the backup's page, and prefer a backup that passed its drill.",
        )
