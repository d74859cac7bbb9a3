"""The other risks."""

from jobs.errors import UNENCRYPTED
from jobs.risks.risk import Effect, Risk

ROWS: tuple[Risk, ...] = (
    Risk(
        "failed-drill",
        Effect.STOPS,
        "A backup that failed its restore drill would overwrite a database.",
        "Restore the newest good backup, or restore this one as a new database.",
        stops_refreshes=True,
    ),
    Risk(
        "backup-lost-rows",
        Effect.STOPS,
        "A backup would overwrite a database, but lacks rows whose loss raised an anomaly alert.",
        "Restore the newest good backup. If the loss was intended, acknowledge the alert.",
        stops_refreshes=True,
    ),
    Risk(
        "unscrubbed-data",
        Effect.STOPS,
        "Another database's data would enter the target of a scrubbed refresh.",
        "Run the refresh instead, or select another target.",
        stops_refreshes=True,
    ),
    Risk(
        "scrub-skipped",
        Effect.STOPS,
        "A refresh's SQL expects the target's name from `current_database()`, so it may skip its work.",
        "Use `current_setting('pgbr.target')` instead.",
        stops_refreshes=True,
    ),
    Risk(
        UNENCRYPTED,
        Effect.STOPS,
        "A change of storage would end the encryption of a database's backups or WAL.",
        "Choose an encrypted storage.",
    ),
    Risk(
        "undo-lost",
        Effect.STOPS,
        "Deleting a database from pgbr would end an Undo, and leave its kept data on the server.",
        "Undo the job, or drop its kept data.",
    ),
    Risk(
        "source-written",
        Effect.UNFINISHED,
        "A migration's source was written to during the copy, so the target lacks those changes.",
        "Stop everything that writes to the source, and migrate again.",
    ),
    Risk(
        "rows-not-migrated",
        Effect.UNFINISHED,
        "A migration could not read some rows, such as those of a standby's unlogged tables.",
        "Migrate the whole database from the primary.",
    ),
    Risk(
        "publication-lost",
        Effect.UNFINISHED,
        "A refresh could not keep one of the target's publications.",
        "Fix the cause, and run the statements that the job lists.",
    ),
)
