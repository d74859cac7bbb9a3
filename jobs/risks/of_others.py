"""The other risks."""

from jobs.risks.risk import Effect, Risk

ROWS: tuple[Risk, ...] = (
    Risk(
        "failed-drill",
        Effect.STOPS,
        "A backup that failed its restore drill would overwrite a database.",
        "Restore the newest good backup, or restore this one as a new database.",
    ),
    Risk(
        "backup-lost-rows",
        Effect.STOPS,
        "A backup would overwrite a database, but lacks rows whose loss raised an anomaly alert.",
        "Restore the newest good backup. If the loss was intended, acknowledge the alert.",
    ),
    Risk(
        "unscrubbed-data",
        Effect.STOPS,
        "Another database's data would enter the target of a scrubbed refresh.",
        "Run the refresh instead, or select another target.",
    ),
    Risk(
        "source-written",
        Effect.UNFINISHED,
        "A migration's source was written to during the copy, so the target lacks those changes.",
        "Stop everything that writes to the source, and migrate again.",
    ),
)
