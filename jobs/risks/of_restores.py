"""The risks of restores and recoveries."""

from jobs.risks.risk import Effect, Risk

KEEP_ACCESS = (
    "A repair, or a restore of single tables, keeps the current privileges and policies. If you accept "
    "the risk, the job lists the statements that bring them back."
)

ROWS: tuple[Risk, ...] = (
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
        "dropped-role",
        Effect.STOPS,
        "A role that was dropped since the backup would return with rights that apply to the whole server.",
        "Create the roles that are still needed yourself, and omit `--missing-roles create`.",
    ),
    Risk(
        "rows-missing",
        Effect.STOPS,
        "The target has rows that the source could not save, such as those of an unlogged table in a "
        "recovery or in a standby's dump.",
        "Restore only the other tables (`--table`), or copy these rows elsewhere first.",
        stops_refreshes=True,
    ),
    Risk(
        "replication-stops",
        Effect.STOPS,
        "The target has an enabled subscription or a logical replication slot, which would no longer serve "
        "the restored tables.",
        "Drop the subscriptions and slots first, and create them again afterwards.",
        stops_refreshes=True,
    ),
    Risk(
        "ids-reissued",
        Effect.STOPS,
        "A sequence would go back, and pgbr cannot advance it.",
        "Use a repair, or restore only the other tables (`--table`).",
    ),
    Risk(
        "access-differs",
        Effect.UNFINISHED,
        "Logins have the wrong access to objects that the job added to a database in use, or a load "
        "without a swap has changed their access.",
        "Run the statements in the job's warnings.",
    ),
    Risk(
        "steps-left",
        Effect.UNFINISHED,
        "The server refused a setting, an owner, a role or a membership, an object of a restored table could "
        "not be recreated, or an extension's background jobs have stopped.",
        "Follow the advice in the job's warnings.",
    ),
    Risk(
        "outside-objects",
        Effect.UNFINISHED,
        "The target lacks triggers, policies or other objects that depend on the restored schemas from "
        "outside.",
        "Run the statements that the job lists.",
    ),
)
