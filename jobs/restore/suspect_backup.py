"""Keep a backup that failed its drill, or that has lost rows, from overwriting a database."""

from __future__ import annotations

from collections.abc import Sequence

from jobs.catalog.backup_queries import good_backups
from jobs.catalog.lost_rows import Loss, losses_in, open_losses
from jobs.catalog.open_alerts import OpenAlerts, same_database
from jobs.models import BackupJob
from jobs.models.history import BASE_BACKUPS, DrillOutcome
from jobs.models.scope_queries import is_full
from jobs.risks.found import FoundRisk
from jobs.runtime.finding import Finding
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import archive_inventory, qualified_name
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import format_utc


def check_suspect_backup(backup: BackupJob, toc: Toc | None, flags: RestoreFlags, mode: str) -> list[Finding]:
    """Return the findings about a backup's drill and alerts. They are risks if data would be overwritten."""
    overwrites = mode in DESTRUCTIVE_MODES and not flags.as_table
    losses = open_losses(backup)
    lacking = _restored(losses_in(backup, losses), toc, flags, mode) if overwrites and losses else []
    findings = []
    if lacking:
        findings.append(Finding.of_risk(_lost_rows(lacking, _better_backup(backup, losses))))
    elif warning := _alert_warning(backup):
        findings.append(warning)
    if backup.proof == DrillOutcome.FAILED:
        when = f" on {format_utc(backup.proof_at)}" if backup.proof_at else ""
        title = f"This backup failed its restore drill{when}"
        detail = "The restore may fail, or its result may differ from the database that was backed up."
        remedy = _better_backup(backup, losses)
        risk = FoundRisk("failed-drill", f"{title}. {detail}", remedy=remedy)
        findings.append(Finding.of_risk(risk) if overwrites else Finding("warn", title, detail, remedy))
    return findings


def _restored(losses: list[Loss], toc: Toc | None, flags: RestoreFlags, mode: str) -> list[Loss]:
    """Return the losses in tables whose rows the restore selects."""
    if not flags.restores_rows:
        return []
    if toc is None or not flags.selects:
        return losses
    try:
        selected = archive_inventory(restore_scope(toc, flags, mode).toc)
    except InvalidFlags:  # The other checks report an unusable pattern.
        return []
    names = set(map(qualified_name, selected.rows))
    return [loss for loss in losses if loss.table in names]


def _lost_rows(lacking: Sequence[Loss], better: str) -> FoundRisk:
    sentences = " ".join(dict.fromkeys(loss.sentence for loss in lacking))
    alert = f"acknowledge the alert on the page of backup {lacking[0].raised_by.id}"
    return FoundRisk(
        "backup-lost-rows",
        f"This backup lacks rows whose loss raised an unacknowledged anomaly alert. {sentences}",
        objects=sorted({loss.table for loss in lacking}),
        remedy=f"{better} If the loss was intended, {alert}.",
    )


def _alert_warning(backup: BackupJob) -> Finding | None:
    alert = OpenAlerts().of(backup)
    if alert is None:
        return None
    title = "This backup was taken after an unacknowledged anomaly alert, and may lack the same data"
    anomalies = list(alert.raised_by.alarm or [])
    if backup.alarm and backup.alarm_seen_at is None:
        title = "This backup has an unacknowledged anomaly alert"
        anomalies += backup.alarm
    return Finding("warn", title, " ".join(dict.fromkeys(anomalies)), alert.advice)


def _better_backup(backup: BackupJob, losses: Sequence[Loss]) -> str:
    """Return a sentence that names the newest backup with the same contents and neither flaw."""
    rows = good_backups(BackupJob.objects.filter(same_database(backup), ~BASE_BACKUPS))
    rows = rows.filter(is_full()) | rows.filter(flags=backup.flags)
    for other in rows.exclude(proof=DrillOutcome.FAILED).defer("log").order_by("-completed_at").iterator(20):
        if not losses_in(other, losses):
            taken = format_utc(other.started_at or other.created_at)
            return f"The newest good backup is {other.id}, taken {taken}."
    return "No good backup is left. Restore this one as a new database, and inspect it."
