"""Pre-flight warnings about the things that stay with the previous database when names are swapped."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.pgtools.introspect.target import TargetFacts
from jobs.restore.preflight.finding import Finding
from jobs.util.text import pluralize, quote_identifier


def check_swap_effects(facts: TargetFacts) -> Iterator[Finding]:
    """Warn about subscriptions, replication slots and a tablespace that the swap does not carry over.

    The worker copies warnings into the job's result, so they must also read correctly after the swap.
    """
    if facts.subscriptions:
        yield Finding(
            "warn",
            f'Replication into "{facts.name}" stops at the swap, because the previous database keeps '
            f"{pluralize(len(facts.subscriptions), 'enabled subscription')}: "
            f"{', '.join(sorted(facts.subscriptions))}",
            "The previous database goes on receiving the changes, and it cannot be dropped while it has a "
            "subscription. Subscriptions restored from a dump are disabled.",
            "After the swap, run DROP SUBSCRIPTION in the previous database and subscribe again in the "
            "restored one.",
        )
    if facts.replication_slots:
        yield Finding(
            "warn",
            f'Replication from "{facts.name}" stops at the swap, because the previous database keeps '
            f"{pluralize(len(facts.replication_slots), 'replication slot')}: "
            f"{', '.join(sorted(facts.replication_slots))}",
            "Consumers cannot use these slots in the restored database, and an unused slot retains WAL.",
            "After the swap, drop each slot with pg_drop_replication_slot(), create it again in the restored "
            "database, and resynchronize its consumer.",
        )
    if not facts.may_use_tablespace:
        yield Finding(
            "warn",
            f'The restored database is stored in the default tablespace instead of "{facts.tablespace}"',
            f'The role "{facts.user}" may not create objects in that tablespace.',
            "To keep the tablespace, have a superuser run this before the restore: "
            f"GRANT CREATE ON TABLESPACE {quote_identifier(facts.tablespace)} TO "
            f"{quote_identifier(facts.user)};",
        )
