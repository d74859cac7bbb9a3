"""The risks for what the target has now and no restore brings back: unsaved rows, and replication."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dump.older_backups import matches_any
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import archive_inventory, qualified_name
from pgbr.postgres.introspect.live_tables import has_rows, list_tables
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.util.text import format_names

ROWS_MISSING = "rows-missing"
REPLICATION_STOPS = "replication-stops"


def excluded_tables(inside: Session, toc: Toc | None, dumped_with: Mapping[str, Any]) -> Iterator[str]:
    """Yield the target's tables whose rows a dump has left out. `dumped_with` has a backup's flags."""
    patterns = [*(dumped_with.get("exclude_tables") or ()), *(dumped_with.get("exclude_table_data") or ())]
    patterns += [f"{schema}.*" for schema in dumped_with.get("exclude_schemas") or ()]
    dumped = archive_inventory(toc) if toc else None
    has_some_rows = dumped and dumped.rows and not dumped.rows.keys() >= set(dumped.tables)
    if not (patterns or has_some_rows):
        return
    for key, table in list_tables(inside).items():
        if dumped and key in dumped.tables:
            is_excluded = key not in dumped.rows
        else:  # A script has no table of contents.
            is_excluded = any(matches_any(patterns, qualified_name(one)) for one in (key, *table.ancestors))
        if is_excluded and not table.partitioned:
            yield qualified_name(key)


def with_live_partitions(inside: Session, keys: Collection[RelationKey]) -> set[str]:
    """Return the names of the target's tables that are dropped together with these."""
    dropped = set(keys)
    names = set()
    for key, table in list_tables(inside).items():
        if key in dropped or dropped.intersection(table.ancestors):
            names.add(qualified_name(key))
    return names


def missing_rows_risks(inside: Session, database: str, incomplete: Collection[str]) -> Iterator[FoundRisk]:
    """Yield a risk if the target has rows in a table that the restore replaces, and that the source lacks.

    `incomplete` has these tables as "schema.table". One that cannot be read now may have rows, and counts.
    """
    if not incomplete:
        return
    tables = [table for key, table in list_tables(inside).items() if qualified_name(key) in incomplete]
    found = has_rows(inside, tables)
    if names := sorted(qualified_name(table.key) for table in tables if found.get(table.key) is not False):
        message = (
            f'These tables of "{database}" lose rows that the source has not saved: {format_names(names)}. '
            "The WAL and a standby have no rows of unlogged tables, row security hides rows from a dump, "
            "and a backup or a selection can exclude them."
        )
        yield FoundRisk(ROWS_MISSING, message, names)


def replication_risks(facts: TargetFacts, *, via_swap: bool) -> Iterator[FoundRisk]:
    """Yield a risk if the target's replication ends when it is swapped, or when its tables are recreated."""
    subscriptions = sorted(facts.subscriptions)
    slots = sorted(facts.replication_slots) if via_swap else []
    sentences = []
    if subscriptions:
        cause = "keep writing to the previous database" if via_swap else "ignore recreated tables"
        sentences.append(
            f'Replication into "{facts.name}" stops, because its subscriptions {cause}: '
            f"{format_names(subscriptions)}."
        )
    if slots:
        sentences.append(
            f'Replication from "{facts.name}" stops, because the previous database keeps its slots, which '
            f"retain WAL until you drop them: {format_names(slots)}."
        )
    if sentences:
        yield FoundRisk(REPLICATION_STOPS, " ".join(sentences), [*subscriptions, *slots])
