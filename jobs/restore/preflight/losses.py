"""Compare a source with a target and list the tables that a restore removes or empties."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass

from jobs.runtime.finding import Finding
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import Inventory, qualified_name
from pgbr.postgres.introspect.live_tables import LiveTable
from pgbr.util.text import pluralize

RowProbe = Callable[[Iterable[LiveTable]], Mapping[RelationKey, bool | None]]


@dataclass(frozen=True)
class Losses:
    """The tables that a restore removes or empties, as sorted "schema.table" names.

    `unverified` tables may be removed or emptied: the source could not be read far enough to tell.
    """

    removed: tuple[str, ...] = ()
    emptied: tuple[str, ...] = ()
    unverified: tuple[str, ...] = ()

    def as_dict(self) -> dict[str, list[str]]:
        """Return the removed, emptied and unverified tables as the dict that `--check --json` prints."""
        return {
            "tables_removed": list(self.removed),
            "tables_emptied": list(self.emptied),
            "tables_unverified": list(self.unverified),
        }


def predict_losses(
    source: Inventory, target: Mapping[RelationKey, LiveTable], probe: RowProbe, *, replaces: bool
) -> Losses:
    """Return the tables of the target that a restore would remove or empty.

    Unless it `replaces` the database, only the tables that the source drops or truncates are at risk. `probe`
    reports which target tables have rows.
    """
    removed: list[LiveTable] = []
    emptied: list[LiveTable] = []
    maybe_emptied: list[LiveTable] = []
    unverified: list[LiveTable] = []
    for key, table in target.items():
        schema, _ = key
        family = {key, *table.ancestors}
        dropped = replaces or schema in source.dropped_schemas or bool(family & source.dropped)
        truncated = bool(family & source.truncated)
        if table.extension in source.extensions or not (dropped or truncated):
            continue
        if dropped and key not in source.tables:
            if source.tables_complete:
                removed.append(table)
            else:
                unverified.append(table)
        elif not table.partitioned:
            has_rows = _source_rows(source, table)
            if has_rows is None:
                maybe_emptied.append(table)
            elif not has_rows:
                emptied.append(table)
    # A table that is empty now loses nothing by being empty afterwards.
    live = probe(emptied + maybe_emptied)
    unverified += [table for table in maybe_emptied if live.get(table.key) is not False]
    return Losses(
        _sorted_names(removed),
        _sorted_names(table for table in emptied if live.get(table.key) is not False),
        _sorted_names(unverified),
    )


def _source_rows(source: Inventory, table: LiveTable) -> bool | None:
    if table.key in source.rows:
        return source.rows[table.key]
    # Rows that are loaded through a partitioned table may or may not land in this partition.
    routed = any(source.rows.get(ancestor) for ancestor in table.ancestors)
    return None if routed or not source.complete else False


def _sorted_names(tables: Iterable[LiveTable]) -> tuple[str, ...]:
    return tuple(sorted(qualified_name(table.key) for table in tables))


def loss_findings(losses: Losses, database: str, *, replaces: bool) -> Iterator[Finding]:
    """Yield pre-flight warnings that name every table a restore will or may remove or empty."""
    remedy = (
        "The previous database is kept for Undo."
        if replaces
        else "This cannot be undone. Back up the database first."
    )
    for names, outcome in (
        (losses.removed, f'will be removed from "{database}"'),
        (losses.emptied, f'will become empty in "{database}"'),
    ):
        if names:
            yield Finding(
                "warn", f"{pluralize(len(names), 'table')} {outcome}", f"{', '.join(names)}.", remedy
            )
    if losses.unverified:
        yield Finding(
            "warn",
            f'{pluralize(len(losses.unverified), "table")} may be removed or become empty in "{database}"',
            f"The check could not confirm that the source has rows for: {', '.join(losses.unverified)}.",
            f"The result of the job lists the tables that were lost. {remedy}",
        )


def loss_warnings(losses: Losses, database: str) -> list[str]:
    """Return the warnings that list the tables a completed restore removed or emptied."""
    return [
        f'{label} "{database}" ({len(names):,}): {", ".join(names)}.'
        for label, names in (("Tables removed from", losses.removed), ("Tables emptied in", losses.emptied))
        if names
    ]
