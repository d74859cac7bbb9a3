"""Find the rows that a table restore would hand to another parent, because its key was issued again.

The evidence is a sequence that was set back below the source's keys, as by TRUNCATE ... RESTART IDENTITY.
Other values under the same key are no evidence, because any UPDATE leaves those.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from psycopg import sql

from jobs.restore.tables.move_rows import LiveTable
from jobs.risks.found import FoundRisk
from jobs.target.tables import foreign_keys, queries, sequences
from jobs.target.tables.journal import Journal, SequencePosition
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names, pluralize

Link = tuple[RelationKey, RelationKey]  # the child and the parent of a foreign key

NUMBERED_COLUMNS = """
SELECT attname::text, nspname::text, relname::text FROM pg_attribute
JOIN pg_class s ON s.oid = pg_get_serial_sequence(attrelid::regclass::text, attname)::regclass
JOIN pg_namespace n ON n.oid = relnamespace
WHERE attrelid = COALESCE(pg_partition_root(%(oid)s::oid), %(oid)s::oid) AND NOT attisdropped
AND atttypid = ANY ('{int2,int4,int8}'::regtype[])
"""
# Recovery leaves a sequence ahead of the live one, so only a key of the source shows that it was set back.
REUSED = """
SELECT count(*) FROM {table} AS old JOIN {previous} AS new ON {same_key}
WHERE new.{column} <= {issued} AND {issued} < (SELECT max({column}) FROM {source} AS source)
AND ROW(old.*)::text <> ROW(new.*)::text AND {is_referred_to}
"""
REFERRED_TO = "EXISTS (SELECT FROM {} AS child WHERE {} AND {} AND child.tableoid <> ALL ({}::oid[]))"


def rewound_sequences(session: Session, positions: Sequence[SequencePosition]) -> list[SequencePosition]:
    """Return the live positions of the sequences that are behind the source's `positions`."""
    return sequences.current_positions(session, sequences.behind(session, positions))


def reused_key_risks(
    session: Session,
    tables: Sequence[tuple[LiveTable, sql.Composed | None]],
    journal: Journal,
    unlinked: Sequence[Link],
) -> Iterator[FoundRisk]:
    """Yield a risk if rows outside the `tables` refer to a new row that an old one has replaced.

    Each table comes with a subquery for its previous rows, or None if it was created. `journal` is the new
    generation. `unlinked` are the foreign keys that only the source has, as after a DROP.
    """
    replaced = [leaf.oid for live, _ in tables for leaf in live.leaves]
    issued = {position.key: position.last_issued for position in journal.rewound}
    # The children from before the last switch return to the parents that they had.
    is_later = _written_after(session, journal) if issued and journal.generation > 1 else sql.SQL("true")
    parents: Counter[str] = Counter()
    for live, previous in tables:
        if previous is None or not issued:
            continue
        for column, schema, sequence in session.execute(NUMBERED_COLUMNS, {"oid": live.table.oid}).fetchall():
            if (schema, sequence) not in issued:
                continue
            for child, same_key, is_referred_to in _children(
                session, live, column, replaced, unlinked, is_later
            ):
                query = sql.SQL(REUSED).format(
                    table=live.source,
                    previous=previous,
                    source=live.source if journal.is_restored else previous,
                    same_key=same_key,
                    column=sql.Identifier(column),
                    issued=issued[schema, sequence],
                    is_referred_to=is_referred_to,
                )
                ((rows,),) = session.execute(query)
                if rows:
                    parents[qualified_name(child)] += rows
    if parents:
        message = (
            f"Rows of {format_names(parents)} would belong to other parents. A sequence was set back, so "
            f"{pluralize(parents.total(), 'row')} would be replaced with others that have the same keys."
        )
        yield FoundRisk("reused-keys", message, sorted(parents), parents.total())


def _written_after(session: Session, journal: Journal) -> sql.Composed:
    """Return the condition that the row `child` is newer than the journal's last generation."""
    ((age,),) = session.execute(sql.SQL("SELECT age(xmin) FROM {}").format(journal.identifier))
    return sql.SQL("age(child.xmin) < {}").format(age)


def _children(
    session: Session,
    live: LiveTable,
    column: str,
    replaced: list[int],
    unlinked: Sequence[Link],
    is_later: sql.Composable,
) -> Iterator[tuple[RelationKey, sql.Composable, sql.Composable | bool]]:
    """Yield each table that refers to `column`, with the conditions `same_key` and `is_referred_to`."""
    for key in foreign_keys.incoming_keys(session, queries.with_ancestors(session, [live.table])):
        if column in key.referenced_columns:
            referred = sql.SQL(REFERRED_TO).format(
                sql.SQL(key.source), key.references("new", "child"), is_later, replaced
            )
            # Another role's rows may be hidden.
            yield (key.schema, key.table), key.same_key("old", "new"), referred if key.owned else True
    for child, parent in unlinked:
        if parent == live.table.key:
            yield child, sql.SQL("old.{0} = new.{0}").format(sql.Identifier(column)), True
