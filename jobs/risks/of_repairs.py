"""The risks of repairs."""

from jobs.risks.risk import Effect, Risk

ROWS: tuple[Risk, ...] = (
    Risk(
        "skipped-triggers",
        Effect.STOPS,
        "A trigger would have written to a table or a column that the repair does not cover, such as a "
        "total. Triggers do not fire during a repair.",
        "Repair what the trigger writes in the same job.",
    ),
    Risk(
        "last-copies",
        Effect.STOPS,
        "In a table without a key, the repair would delete the last copy of a row that may be older than "
        "the mistake. Someone may have removed the duplicates already.",
        "If the duplicates are gone, leave the table out with `--keep-table`.",
    ),
    Risk(
        "migration-records",
        Effect.STOPS,
        "The repair would change the records of schema migrations, but it does not revert their definitions.",
        "Leave the table out with `--keep-table`, or the next deployment may repeat or skip a migration.",
    ),
    Risk(
        "skipped-conflicts",
        Effect.UNFINISHED,
        "The repair left out rows with conflicts. `--skip-conflicts` accepts this.",
        "Check the skipped rows, and correct those that are still wrong.",
    ),
    Risk(
        "overlapping-tree",
        Effect.UNFINISHED,
        "The nodes of a nested set overlap after the repair. `--allow-overlaps` accepts this.",
        "The application must rebuild the tree. Until then, a node can seem to have another's children.",
    ),
    Risk(
        "copied-values",
        Effect.UNFINISHED,
        "Other rows have copies of the mistake's wrong values.",
        "The repair does not change copied values, so correct them in the application.",
    ),
    Risk(
        "stale-counts",
        Effect.UNFINISHED,
        "A parent's column that counts its children disagrees with them after the repair.",
        "Let the application count again.",
    ),
    Risk(
        "stale-views",
        Effect.UNFINISHED,
        "The reverted transaction refreshed a materialized view, which still shows the mistake.",
        "Run REFRESH MATERIALIZED VIEW after the repair.",
    ),
    Risk(
        "edited-keys",
        Effect.UNFINISHED,
        "A row to delete is gone, and pgbr cannot tell whether it was deleted or got another key.",
        "Check the table's history, and delete any that remain.",
    ),
    Risk(
        "unlogged-changes",
        Effect.UNFINISHED,
        "The mistake may have changed an unlogged table, whose rows are neither in the WAL nor in a clone.",
        "Check these tables, and repair them from a backup if necessary.",
    ),
    Risk(
        "missing-partition",
        Effect.UNFINISHED,
        "Rows cannot come back, because the live table has no partition for them.",
        "To bring back a dropped partition, restore it as a table.",
    ),
    Risk(
        "incomplete-column",
        Effect.UNFINISHED,
        "A dropped column came back without one of its constraints, indexes or privileges.",
        "Remove the cause, and run the statement yourself.",
    ),
)
