"""The tables whose rows a backup lacks, according to the unacknowledged anomaly alerts up to its time."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from jobs.catalog.open_alerts import open_alarms, same_database
from jobs.models import BackupJob
from pgbr.postgres.fingerprint import ROWS, parse_fingerprint

# A backup stores its anomalies only as sentences. `jobs.backup.anomalies` writes them.
STORED_LOSS = re.compile(r"Table (.+) (?:is missing|is empty|has only [\d,]+ rows)\. It had ([\d,]+) rows\.")
SHRINK_FACTOR = 0.5  # A table has lost rows if at most this share of them is left.


@dataclass(frozen=True)
class Loss:
    """A table that had `earlier_rows` until the backup `raised_by`."""

    table: str
    earlier_rows: int
    sentence: str
    raised_by: BackupJob


def open_losses(backup: BackupJob) -> list[Loss]:
    """Return the losses in the unacknowledged alerts of a backup's database, oldest first."""
    rows = BackupJob.objects.filter(same_database(backup), alarm_seen_at=None).defer("log", "manifest")
    alerted = rows.filter(open_alarms()) | rows.filter(pk=backup.pk)  # It may be in the trash.
    losses = []
    for row in alerted.order_by("completed_at"):
        for sentence in row.alarm or ():
            if match := STORED_LOSS.fullmatch(sentence):
                losses.append(Loss(match[1], int(match[2].replace(",", "")), sentence, row))
    return losses


def losses_in(backup: BackupJob, losses: Sequence[Loss]) -> list[Loss]:
    """Return those of `losses` that happened before a backup, and whose rows were not back by then."""
    fingerprint = parse_fingerprint(backup.manifest_dict.get("fingerprint"))
    counts = fingerprint.kinds[ROWS].named if fingerprint and ROWS in fingerprint.kinds else {}
    found = []
    for loss in losses:
        lost_at = loss.raised_by.completed_at
        if lost_at is None or backup.completed_at is None or backup.completed_at < lost_at:
            continue
        count = counts.get(loss.table, "").partition(" ")[0]
        if count.isdecimal():
            is_lacking = int(count) <= loss.earlier_rows * SHRINK_FACTOR
        else:  # A partial backup may leave the table out on purpose.
            is_lacking = backup.scope.is_full or backup.flags == loss.raised_by.flags
        if is_lacking or backup.pk == loss.raised_by.pk:
            found.append(loss)
    return found
