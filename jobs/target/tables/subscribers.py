"""Find the subscribers that would fail on returning rows, because they never received their deletes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.risks.found import FoundRisk
from jobs.target.tables import queries
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names

WITHOUT_DELETES = """
SELECT pubname::text FROM pg_publication WHERE pubinsert AND NOT pubdelete
AND EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database())
"""
REMEDY = "Disable the subscriptions first, delete those rows on the subscribers, and enable them afterwards."


def subscriber_risks(session: Session, filled: Sequence[Table]) -> Iterator[FoundRisk]:
    """Yield a risk if such a publication has one of the tables into which old rows are inserted."""
    names = {name for (name,) in session.execute(WITHOUT_DELETES)} if filled else set()
    if not names:
        return
    family = queries.with_ancestors(session, filled) + queries.with_partitions(session, filled)
    if names := names.intersection(
        queries.list_publications(session, family, {one.schema for one in family})
    ):
        message = (
            f"These publications send inserts but no deletes: {format_names(names)}. Their subscribers "
            "still have the rows that return, and would stop on a duplicate key."
        )
        yield FoundRisk("replication-stops", message, sorted(names), remedy=REMEDY)
