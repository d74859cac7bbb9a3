"""Every risk, with its name, meaning and remedy. The manual's list is generated from this."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

UNENCRYPTED = "unencrypted"  # the risk that `jobs.errors.EncryptionWouldEnd` reports
ACCEPT_HELP = "Go ahead although the job has this risk. A job that stops names its risks."
KEEP_ACCESS = (
    "A repair keeps the current privileges and policies, and so does a table restore without `--clean`. If "
    "you accept the risk, the job lists the statements that bring them back."
)


class Effect(StrEnum):
    """The effect of a risk on a job whose user has not accepted it."""

    STOPS = "stops"
    UNFINISHED = "unfinished"


@dataclass(frozen=True)
class Risk:
    """A kind of harm. `meaning` describes it in the manual, and `remedy` says how to avoid or repair it."""

    name: str
    effect: Effect
    meaning: str
    remedy: str
    stops_refreshes: bool = False  # If so, the form of a schedule offers to accept it.


_ROWS = (
    # Restores and recoveries
    Risk(
        "access-gained",
        Effect.STOPS,
        "A login would get access that it lacks in the target now, such as a revoked privilege or rows that "
        "a newer policy hides.",
        KEEP_ACCESS,
        stops_refreshes=True,
    ),
    Risk(
        "access-lost",
        Effect.STOPS,
        "A login would lose access that it has in the target now, such as a privilege that is newer than the "
        "backup.",
        KEEP_ACCESS,
        stops_refreshes=True,
    ),
    Risk(
        "unknown-source",
        Effect.STOPS,
        "A recovery names a database that pgbr has not seen on the server, and would fail after the replay.",
        "Correct `--source-database`, unless the database had this name at that time and was renamed since.",
    ),
    Risk(
        "dropped-role",
        Effect.STOPS,
        "A role that was dropped since the backup would return with rights that apply to the whole server.",
        "Create the roles that are still needed yourself, and omit `--missing-roles create`.",
    ),
    Risk(
        "rows-missing",
        Effect.STOPS,
        "The target has rows that the source has not saved: those of an unlogged table in a recovery or in "
        "a standby's dump, or those that a dump has excluded.",
        "Restore only the other tables (`--table`), or copy these rows elsewhere first.",
        stops_refreshes=True,
    ),
    Risk(
        "replication-stops",
        Effect.STOPS,
        "The target has an enabled subscription or a logical replication slot, which would no longer serve "
        "the restored tables. Or returning rows would stop a subscriber that receives no deletes.",
        "Drop the subscriptions and slots first, and create them again afterwards.",
        stops_refreshes=True,
    ),
    Risk(
        "ids-reissued",
        Effect.STOPS,
        "A sequence that the target still has would go back, and pgbr cannot advance it.",
        "Use a repair, or restore only the other tables (`--table`).",
    ),
    Risk(
        "moved-rows",
        Effect.STOPS,
        "Restoring a partition would double the rows that have moved to another partition since, or an Undo "
        "would put the rows of a detached partition into another.",
        "Restore the whole partitioned table, or bring back only the missing rows with a repair.",
    ),
    Risk(
        "reused-keys",
        Effect.STOPS,
        "Rows of a table that is not restored would belong to other parents, because keys were issued again, "
        "as after `TRUNCATE ... RESTART IDENTITY`.",
        "Select the referring tables too, or restore the table under another name (`--as-table`).",
    ),
    Risk(
        "definitions-lost",
        Effect.STOPS,
        "An Undo would drop a recreated table whose privileges, policies, constraints, defaults, triggers "
        "or publications have changed since. Redo creates it as it was in the backup.",
        "Note those changes, so that you can repeat them after a Redo.",
    ),
    Risk(
        "access-differs",
        Effect.UNFINISHED,
        "Logins have the wrong access to a copy or to objects that the job added, or a load without a swap "
        "has changed their access.",
        "Run the statements in the job's warnings.",
    ),
    Risk(
        "steps-left",
        Effect.UNFINISHED,
        "A setting, an owner, a role, a membership, a password, a user mapping or an object of a restored "
        "table is missing, a sequence could not be advanced, or an extension's background jobs have stopped.",
        "Remove the cause that the job's warnings name, and do that step yourself.",
    ),
    Risk(
        "outside-objects",
        Effect.UNFINISHED,
        "The target lacks triggers, policies or other objects that depend on the restored schemas from "
        "outside.",
        "Run the statements in the job's warnings.",
    ),
    # Backups, refreshes, settings and migrations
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
        "replication-left",
        Effect.UNFINISHED,
        "A migration's source has an enabled subscription or a logical replication slot, which stays there.",
        "When you switch over, create the slots in the target and enable its subscriptions.",
    ),
    Risk(
        "publication-lost",
        Effect.UNFINISHED,
        "A refresh could not keep one of the target's publications.",
        "Fix the cause, and run the statements that the job lists.",
    ),
    # Repairs
    Risk(
        "skipped-triggers",
        Effect.STOPS,
        "A total or another value that a trigger or a rule keeps would no longer agree with its rows. These "
        "do not fire during a repair or a table restore.",
        "Include both in the same job, or compute the value again afterwards.",
    ),
    Risk(
        "skipped-checks",
        Effect.STOPS,
        "A trigger that refuses rows because of other rows, such as a second booking, would not check the "
        "repaired ones.",
        "Check that they still obey its rule, because other rows may have changed since.",
    ),
    Risk(
        "last-copies",
        Effect.STOPS,
        "In a table without a key, the repair would delete the last copy of a row that may be older than "
        "the mistake. Someone may have removed the duplicates already.",
        "If the duplicates are gone, leave the table out with `--keep-table`.",
    ),
    Risk(
        "likely-duplicates",
        Effect.STOPS,
        "Rows that would come back resemble inserted rows that the repair leaves in place, as after an "
        "update of a key, or of a table without one. `--allow-duplicates` accepts this.",
        "If the mistake wrote those, revert them too, in a period with `--only deleted,updated,inserted`. If "
        "they are meant to replace the old rows, leave those out with `--where`.",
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
        "A repair left out rows with conflicts, which `--skip-conflicts` accepts. Or a dropped table came "
        "back without the rows whose parents are gone.",
        "Check the skipped rows, and correct those that are still wrong.",
    ),
    Risk(
        "kept-mistake",
        Effect.UNFINISHED,
        "A later value that the repair keeps is an edit of the wrong one. `--keep-column` accepts this.",
        "Correct these values in the application. The preview's samples have the old ones.",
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
        "A parent's column that counts its children disagrees with them after a repair, an Undo or a Redo.",
        "Let the application count again.",
    ),
    Risk(
        "stale-views",
        Effect.UNFINISHED,
        "A materialized view still shows the mistake, because a trigger keeps it or it was refreshed since.",
        "Run REFRESH MATERIALIZED VIEW after the job.",
    ),
    Risk(
        "edited-keys",
        Effect.UNFINISHED,
        "A row to delete or to set back is gone, and may remain under another key.",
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
        "A dropped column or table came back without one of its constraints, indexes or privileges.",
        "Remove the cause, and run the statement yourself.",
    ),
)
RISKS = {risk.name: risk for risk in _ROWS}
