"""Find the inserted rows in which the application has logged the mistake. They are true, so they can stay.

A table's name alone proves nothing. Each of its inserted rows must also name an action and one of the other
changed rows, and none may have a number as a ledger does. In any doubt, the rows are reverted.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from jobs.repair.engine.model.conventions import AUDIT_ACTIONS, is_log_name, words_of
from jobs.repair.engine.planning.selecting import numbers_of
from jobs.repair.engine.staging.staged import Staged, describe_changes
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.links import Links
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_ROWS = 100  # of one table, that are examined
MAX_CHANGED_ROWS = 10_000  # of one table and form, among which those are looked for
ACTION = re.compile(r"[\w.:/-]{1,64}")  # A sentence that somebody has written is none.
TOKEN = re.compile(r"[\w@.-]+")
QUOTED = re.compile(r'"([^"]+)"')
FIRST_KEY = re.compile(r'\[?\{"(\w+)":')  # as in Django's [{"changed": ...}]


def count_audit_rows(session: Session, log: Staged, tables: Sequence[Staged], links: Links) -> int:
    """Return how many rows the mistake inserted into `log`, or 0 unless they describe its other changes."""
    if not (log.has_deletes and is_log_name(log.live.table.name)) or log.changed:
        return 0
    others = [staged for staged in tables if not is_log_name(staged.live.table.name)]
    if not others or _has_amounts(log, links) or _is_tied(session, log, tables):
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
    changed = _keys_and_titles(session, others)
    return rows[0][1] if all(changed & row for row in mentions) else 0


def keep_audit_rows(session: Session, log: Staged) -> None:
    """Leave the inserted rows out. Unlike a selection, this does not make the repair a partial one."""
    session.execute(log.new.delete(numbers_of(log, "inserted")))
    describe_changes(session, log)


def _is_tied(session: Session, log: Staged, tables: Sequence[Staged]) -> bool:
    """Return whether a foreign key connects the log with another table into which the mistake inserted."""
    inserting = {staged.live.table.oid for staged in tables if staged.has_deletes and staged is not log}
    for key in catalog.references(session, [log.live.table]):
        if inserting & {key.child.root, key.parent.root}:
            return True
    return False


def _has_amounts(log: Staged, links: Links) -> bool:
    """Return whether the log has a number that neither identifies a row nor names an action."""
    referring: set[str] = set()
    for child, _ in links.references:
        if child.table == log.live.table.oid:
            referring.update(child.columns)
    return any(name not in referring and not words_of(name) & {"id", "action"} for name in log.numbers)


def _names_action(texts: list[str], others: Sequence[Staged]) -> bool:
    """Return whether a row has a short text such as "update", "issue.deleted" or a changed table's name."""
    tables = {staged.live.table.name for staged in others}
    for text in texts:
        if first_key := FIRST_KEY.match(text):
            text = first_key[1]
        if not ACTION.fullmatch(text):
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


def _keys_and_titles(session: Session, tables: Sequence[Staged]) -> set[str | None]:
    queries = []
    for staged in tables:
        values = sample_values("r", [*staged.live.key, *staged.titles])
        for rows in (staged.plan, staged.old, staged.new):
            queries.append(f"SELECT {values}::bytea[] FROM {rows} r ORDER BY pgbr_n LIMIT {MAX_CHANGED_ROWS}")
    found: set[str | None] = set()
    for result in run_together(session, queries):
        for (row,) in result.rows:
            found.update(decode_values(row))
    return found
