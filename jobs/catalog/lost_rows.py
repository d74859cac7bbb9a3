"""The tables whose rows a backup lacks, according to the unacknowledged anomaly alerts up to its time."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from jobs.catalog.open_alerts import last_good_before, open_alarms, same_database
from jobs.models import BackupJob
from pgbr.postgres.fingerprint import ROWS, parse_fingerprint

# A backup stores its anomalies only as sentences. `jobs.backup.anomalies` writes them.
STORED_LOSS = re.compile(r"Table (.+) (?:is missing|is empty|has only [\d,]+ rows)\. It had ([\d,]+) rows\.")
SHRINK_FACTOR = 0.5  # A table has lost rows if at most this share of them is left.


@dataclass(frozen=True)
class Loss:
    """A table that had `earlier_rows` at `intact_at`, and had lost them in the backup `raised_by`."""

    table: str
    earlier_rows: int
    sentence: str
    raised_by: BackupJob
    intact_at: datetime


def open_losses(backup: BackupJob) -> list[Loss]:
    """Return the losses in the unacknowledged alerts of a backup's database, oldest first."""
    rows = BackupJob.objects.filter(same_database(backup), alarm_seen_at=None).defer("log", "manifest")
    alerted = rows.filter(open_alarms()) | rows.filter(pk=backup.pk)  # It may be in the trash.
    losses = []
    for row in alerted.order_by("completed_at"):
        for sentence in row.alarm or ():
            if match := STORED_LOSS.fullmatch(sentence):
                # Backups with other options were not compared, so one of them may already lack the rows.
                good = last_good_before(row)
                intact_at = (good and good.completed_at) or row.created_at
                losses.append(Loss(match[1], int(match[2].replace(",", "")), sentence, row, intact_at))
    return losses


def losses_in(backup: BackupJob, losses: Sequence[Loss]) -> list[Loss]:
    """Return those of `losses` that happened before a backup, and whose rows were not back by then."""
    fingerprint = parse_fingerprint(backup.manifest_dict.get("fingerprint"))
    counts = fingerprint.kinds[ROWS].named if fingerprint and ROWS in fingerprint.kinds else {}
    found = []
    for loss in losses:
        if backup.completed_at is None or backup.completed_at <= loss.intact_at:
            continue
        count = counts.get(loss.table, "").partition(" ")[0]
        if count.isdecimal():
            is_lacking = int(count) <= loss.earlier_rows * SHRINK_FACTOR
        else:  # A partial backup may leave the table out on purpose.
            is_lacking = backup.scope.is_full or backup.flags == loss.raised_by.flags
        if is_lacking or backup.pk == loss.raised_by.pk:
            found.append(loss)
    return found
