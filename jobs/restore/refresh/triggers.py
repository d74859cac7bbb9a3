"""Keep real values out of the tables and columns that triggers and rules fill.

A trigger that logs updates and deletes, or that only cancels them, is paused while the refresh SQL runs.
Foreign keys and the other triggers act, so that derived columns follow the scrubbed values. Checksums from
before and after the SQL then show which columns it changed. The refresh fails if a trigger has made a copy of
such a column that may not have followed it. All sessions must have an empty search_path.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import psycopg

from jobs.restore.refresh.trigger_catalog import Trigger, read_tables, read_triggers, tables_named
from jobs.restore.refresh.trigger_code import Copy, columns_read, mentions, stored_part, uses_old_value
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, quote_identifier

COLUMNS = """
SELECT attname::text, EXISTS (
    SELECT FROM pg_constraint WHERE conrelid = attrelid AND attnum = ANY (conkey) AND contype IN ('p', 'f'))
FROM pg_attribute WHERE attrelid = to_regclass(%s) AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
STATES = """
SELECT 'trigger', oid, tgenabled::text FROM pg_trigger UNION ALL SELECT 'rule', oid, ev_enabled::text
FROM pg_rewrite
"""
CURRENT_XID = "SELECT (txid_current() % 4294967296)::text"
ACTIONS = {"O": "ENABLE", "A": "ENABLE ALWAYS", "R": "ENABLE REPLICA", "D": "DISABLE"}
# A value that many different sources share, such as a flag, reveals none of them.
SAVE_PAIRS = """
CREATE TEMPORARY TABLE {saved} AS SELECT copy, min(source) AS source FROM ({pairs}) AS p
GROUP BY copy HAVING min(source) = max(source)
"""
HAS_STALE_PAIR = (
    "SELECT FROM ({pairs}) AS p JOIN {saved} AS s USING (copy) WHERE p.source <> s.source LIMIT 1"
)
REVIEWED = "-- reviewed:"
CANCELLED = "may have cancelled changes of the refresh SQL. Disable it at the start of that SQL."
ADVICE = (
    "At the end of the refresh SQL, empty each such table, or set each such column to NULL. If a trigger or "
    f'rule leaves no real values, add the line "{REVIEWED} NAME" with its name.'
)


class TableState(NamedTuple):
    """A table's number of rows, how many of those the SQL has not written, and each column's checksum.

    The checksums and `keys`, the columns of its primary and foreign keys, use names in lower case. `texts`
    has the SQL for each such column's value as text.
    """

    rows: int
    original_rows: int
    checksums: dict[str, int]
    keys: set[str]
    texts: dict[str, str]


class TriggerGuard:
    """The triggers and rules of a restored database. Create it before the refresh SQL `script` runs."""

    def __init__(self, session: Session, script: str) -> None:
        self._session = session
        self._script = script.lower()
        self._tables = read_tables(session)
        self._triggers = read_triggers(session, self._tables)
        ((self._first_xid,),) = session.execute(CURRENT_XID).fetchall()
        tables: set[str] = set()
        for trigger in self._triggers:
            tables.update([trigger.table, *trigger.logs, *tables_named(trigger.code, self._tables)])
        self._before = {table: self._read_table(table) for table in tables}
        self._after: dict[str, TableState] = {}
        self._saved_pairs: dict[tuple[str, Copy], str] = {}
        for trigger in self._triggers:
            for table, copy in self._copies(trigger):
                self._save_pairs(table, copy)
        # Unlike a disabled trigger, one for replicas shows afterwards whether the SQL has disabled it.
        self._paused_state = "D" if "session_replication_role" in self._script else "R"

    def pause(self) -> None:
        for trigger in self._triggers:
            if trigger.is_paused and trigger.state != "D":
                self._set_state(trigger, self._paused_state)

    def resume_and_check(self) -> None:
        """Resume the paused triggers, and raise `JobFailed` if any trigger may have kept real values."""
        self._after = {table: self._read_table(table) for table in self._before}
        states = {(kind, oid): state for kind, oid, state in self._session.execute(STATES)}
        problems: dict[tuple[str, str], str] = {}
        for trigger in self._triggers:
            state = states.get((trigger.kind, trigger.oid), "D")
            if trigger.is_paused and state == self._paused_state:
                self._set_state(trigger, trigger.state)
            if mentions(self._script, f"{REVIEWED} {trigger.name.lower()}"):
                continue
            places = self._stale_logs(trigger)
            for table, copy in self._copies(trigger):
                if self._is_stale(trigger, table, copy):
                    places.append(f"{table}.{copy.column}")
            title = f'The {trigger.kind} "{trigger.name}" on {trigger.table}'
            if state not in ("D", self._paused_state) and self._may_have_cancelled(trigger):
                problems.setdefault((trigger.name, trigger.code), f"{title} {CANCELLED}")
            elif places:
                problem = f"{title} may have left real values in {format_names(places)}."
                problems.setdefault((trigger.name, trigger.code), problem)  # Partitions repeat a trigger.
        for saved in self._saved_pairs.values():
            self._session.execute(f"DROP TABLE {saved}".encode())
        if problems:
            raise JobFailed(" ".join([*problems.values(), ADVICE]))

    def _copies(self, trigger: Trigger) -> list[tuple[str, Copy]]:
        """Return each column that the trigger sets, with its table."""
        found = []
        for copy in trigger.copies:
            for table in tables_named(copy.table, self._tables) if copy.table else [trigger.table]:
                if copy.column in self._before[table].texts:
                    found.append((table, copy))
        return found

    def _may_have_cancelled(self, trigger: Trigger) -> bool:
        """Return whether an active trigger may have kept rows or values that the SQL was to remove."""
        before, after = self._before[trigger.table], self._after[trigger.table]
        is_named = trigger.table in tables_named(self._script, self._tables)
        if not after.rows or not (is_named or after.original_rows < before.rows):
            return False
        return trigger.may_cancel or any(copy.overrides(self._script) for copy in trigger.copies)

    def _stale_logs(self, trigger: Trigger) -> list[str]:
        """Return the tables that have rows which the trigger may have made from values that are now gone."""
        code = stored_part(trigger.code)
        if not trigger.inserts or not self._reads_changes(trigger, code, besides=trigger.logs):
            return []
        if not trigger.logs:
            return ["tables that pgbr cannot determine"]
        return [table for table in trigger.logs if self._after[table].rows]

    def _is_stale(self, trigger: Trigger, table: str, copy: Copy) -> bool:
        """Return whether a column that the trigger sets may have values that the SQL removed elsewhere."""
        after = self._after[table]
        if not after.checksums.get(copy.column):  # The column is gone, or has no values.
            return False
        # Nothing shows whether a copy was made before or after its source in another table was scrubbed.
        if not copy.is_running_total and self._reads_changes(trigger, copy.expression, besides=[table]):
            return True
        if after.original_rows == after.rows and after.texts == self._before[table].texts:
            return False  # A deleted row takes its derived values with it.
        changed = self._changed_columns(table) - {copy.column}
        if table == trigger.table and uses_old_value(copy.expression, changed):
            return True
        if (table, copy) not in self._saved_pairs:
            return False
        query = HAS_STALE_PAIR.format(
            pairs=self._pairs(table, copy, after), saved=self._saved_pairs[table, copy]
        )
        return bool(self._session.execute(query.encode()).fetchall())

    def _reads_changes(self, trigger: Trigger, code: str, *, besides: list[str]) -> bool:
        """Return whether a part of the trigger's code reads a column that the SQL has changed."""
        changed: set[str] = set()
        for table in {trigger.table, *tables_named(code, self._tables)}.difference(besides):
            changed |= self._changed_columns(table)
        return bool(columns_read(code, changed))

    def _changed_columns(self, table: str) -> set[str]:
        """Return the columns that may have lost values."""
        before, after = self._before[table], self._after[table]
        if after.original_rows == before.rows:  # At most, rows were inserted and columns were dropped.
            return before.texts.keys() - after.texts.keys()
        changed = {name for name, _ in before.checksums.items() - after.checksums.items()}
        return changed if before.rows == after.rows else changed - before.keys

    def _save_pairs(self, table: str, copy: Copy) -> None:
        """Record which values of its own row each value of a derived column was made from."""
        if self._sources(table, copy) and (table, copy) not in self._saved_pairs:
            saved = self._saved_pairs[table, copy] = f"pg_temp.pgbr_pairs_{len(self._saved_pairs)}"
            pairs = self._pairs(table, copy, self._before[table])
            self._session.execute(SAVE_PAIRS.format(saved=saved, pairs=pairs).encode())

    def _sources(self, table: str, copy: Copy) -> list[str]:
        return sorted(columns_read(copy.expression, set(self._before[table].texts)) - {copy.column})

    def _pairs(self, table: str, copy: Copy, state: TableState) -> str:
        """Return a query for the hashes of each row's derived value and of its sources."""
        value = state.texts[copy.column]
        sources = ", ".join(state.texts.get(name, "NULL") for name in self._sources(table, copy))
        return (
            f"SELECT hashtextextended({value}, 0) AS copy, "  # noqa: S608  # The names are quoted.
            f"hashtextextended(ROW({sources})::text, 0) AS source FROM {table} WHERE {value} <> ''"
        )

    def _read_table(self, table: str) -> TableState:
        """Scan a table. The checksums include its keys, so that they show shuffled values."""
        columns = self._session.execute(COLUMNS, [table]).fetchall()
        if not columns:  # The SQL has dropped the table.
            return TableState(0, 0, {}, set(), {})
        texts = {name.lower(): f'{quote_identifier(name)}::text COLLATE "C"' for name, _ in columns}
        keys = {name.lower() for name, is_key in columns if is_key}
        seed = f"hashtext(ROW({', '.join(texts[name] for name in sorted(keys))})::text)"
        selected = ["count(*)", f"count(*) FILTER (WHERE age(xmin) > age('{self._first_xid}'::xid))"]
        selected += [f"COALESCE(sum(hashtextextended({text}, {seed})), 0)" for text in texts.values()]
        query = f"SELECT {', '.join(selected)} FROM {table}"  # noqa: S608  # The names are quoted.
        ((rows, original_rows, *checksums),) = self._session.execute(query.encode()).fetchall()
        return TableState(rows, original_rows, dict(zip(texts, checksums, strict=True)), keys, texts)

    def _set_state(self, trigger: Trigger, state: str) -> None:
        """Change a trigger's state. If that is refused, as for a hypertable, the check finds it enabled."""
        statement = f"ALTER TABLE ONLY {trigger.table} {ACTIONS[state]} {trigger.kind} "
        errors = psycopg.errors
        with suppress(errors.InsufficientPrivilege, errors.FeatureNotSupported):
            self._session.execute((statement + quote_identifier(trigger.name)).encode())
