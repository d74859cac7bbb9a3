"""Find the inserted rows in which the application has logged the mistake. They are true, so they can stay.

A table's name alone proves nothing. Each of its inserted rows must also name an action and one of the other
changed rows, and none may book an amount as a ledger does. In any doubt, the rows are reverted.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from jobs.repair.engine.model.conventions import AUDIT_ACTIONS, is_log_name, words_of
from jobs.repair.engine.planning.selecting import numbers_of
from jobs.repair.engine.staging.staged import Staged, describe_changes, has_rows
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import qualified, text_array
from jobs.repair.engine.tables.column_types import INTEGER_BITS
from jobs.repair.engine.tables.links import Links
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names and values are quoted

MAX_ROWS = 100  # of one table, that are examined
MAX_ACTION_CHARS = 64
TOKEN = re.compile(r"[\w@.-]+")
QUOTED = re.compile(r'"([^"]+)"')
FIRST_KEY = re.compile(r'\[?\{"(\w+)":')  # as in Django's [{"changed": ...}]


def count_audit_rows(session: Session, log: Staged, tables: Sequence[Staged], links: Links) -> int:
    """Return how many rows the mistake inserted into `log`, or 0 unless they describe its other changes."""
    if not (log.has_deletes and is_log_name(log.live.table.name)) or log.changed:
        return 0
    others = [staged for staged in tables if not is_log_name(staged.live.table.name)]
    if not others or _would_block(session, log, others) or _books_amounts(session, log, others, links):
        return 0
    names = [name for name in log.names if name not in log.live.key]
    rows = session.execute(f"""SELECT {sample_values("n", names)}::bytea[], count(*) OVER ()
        FROM {log.new} n ORDER BY pgbr_n LIMIT {MAX_ROWS}""").fetchall()
    mentions = []
    for values, _ in rows:
        texts = list(filter(None, decode_values(values)))
        if not _names_action(texts, others):
            return 0
        mentions.append(_mentions(texts))
    changed = _changed_rows_among(session, others, set().union(*mentions))
    return rows[0][1] if all(changed & row for row in mentions) else 0


def keep_audit_rows(session: Session, log: Staged) -> None:
    """Leave the inserted rows out. Unlike a selection, this does not make the repair a partial one."""
    session.execute(f"DELETE FROM {log.new} WHERE pgbr_n IN {numbers_of(log, 'inserted')}")
    describe_changes(session, log)


def _would_block(session: Session, log: Staged, others: Sequence[Staged]) -> bool:
    """Return whether a foreign key leads from the log to a table whose inserted rows are to be deleted."""
    inserting = {staged.live.table.oid for staged in others if staged.has_deletes}
    for key in catalog.references(session, [log.live.table]):
        if key.child.root == log.live.table.oid and key.parent.root in inserting:
            return True
    return False


def _books_amounts(session: Session, log: Staged, others: Sequence[Staged], links: Links) -> bool:
    """Return whether the log has fractions, or a number by which the mistake has changed another row."""
    amounts = _amounts(log, links)
    if any(column.name in amounts and column.base_type not in INTEGER_BITS for column in log.stored):
        return True
    changes = []
    for staged in others:
        for name in map(quote_identifier, _amounts(staged, links)):
            changes.append(f"""SELECT abs(COALESCE(n.{name}::numeric, 0) - COALESCE(o.{name}::numeric, 0))
                FROM {staged.new} n LEFT JOIN {staged.old} o USING (pgbr_n)""")
            changes.append(f"SELECT abs({name}::numeric) FROM {staged.plan}")
    if not (amounts and changes):
        return False
    booked = ", ".join(f"{value}::numeric" for value in qualified("n", amounts))
    return has_rows(
        session,
        f"""{log.new} n, unnest(ARRAY[{booked}]) AS pgbr_amount
        WHERE pgbr_amount <> 0 AND abs(pgbr_amount) IN ({" UNION ALL ".join(changes)})""",
    )


def _amounts(staged: Staged, links: Links) -> list[str]:
    """Return the numbers that neither identify a row, nor name an action, nor count versions."""
    left_out = set(staged.bookkeeping)
    for child, _ in links.references:
        if child.table == staged.live.table.oid:
            left_out.update(child.columns)
    return [name for name in staged.numbers if name not in left_out and not words_of(name) & {"id", "action"}]


def _names_action(texts: list[str], others: Sequence[Staged]) -> bool:
    """Return whether a row has a short text such as "update", "issue.deleted" or a changed table's name."""
    tables = {staged.live.table.name for staged in others}
    for text in texts:
        if first_key := FIRST_KEY.match(text):
            text = first_key[1]
        if len(text) > MAX_ACTION_CHARS:
            continue
        if text.rpartition(".")[2] in tables or AUDIT_ACTIONS & words_of(re.sub(r"\W", "_", text)):
            return True
    return False


def _mentions(texts: list[str]) -> set[str]:
    """Return the parts of a row's values that could be another row's key or title."""
    found = set(texts)
    for text in texts:
        found.update(TOKEN.findall(text), QUOTED.findall(text))
    return found


def _changed_rows_among(session: Session, tables: Sequence[Staged], texts: set[str]) -> set[str]:
    """Return the texts that are a key or a title of a changed row."""
    identifying = []
    for staged in tables:
        for name in map(quote_identifier, [*staged.live.key, *staged.titles]):
            for rows in (staged.plan, staged.old, staged.new):
                identifying.append(f'SELECT {name}::text COLLATE "C" FROM {rows}')
    if not identifying:
        return set()
    query = f"SELECT unnest({text_array(texts)}) INTERSECT ({' UNION ALL '.join(identifying)})"
    return {text for (text,) in session.execute(query)}
