"""Keep real values out of the tables and columns that triggers and rules fill.

A trigger that inserts rows, as an audit trigger does, is paused while the refresh SQL runs. Foreign keys and
the other triggers act, so that derived columns follow the scrubbed values. Checksums from before and after
the SQL then show which columns it changed. The refresh fails if a trigger has made a copy of such a column
that did not follow it. All sessions must have an empty search_path.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

import psycopg

from jobs.restore.refresh import trigger_code
from jobs.restore.refresh.trigger_code import Copy, columns_read, mentions, normalize, words
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, quote_identifier

Tables = dict[str, list[str]]  # For each name in lower case, its tables in all schemas, quoted as in SQL.

TABLES = """
SELECT lower(relname), array_agg(oid::regclass::text) FROM pg_class
WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND pg_has_role(relowner, 'USAGE')
GROUP BY 1
"""
# Each partition has its own copy of its parent's trigger, with a state of its own. Bit 16 stands for UPDATE.
TRIGGERS = """
SELECT 'trigger', t.oid, tgname::text, tgrelid::regclass::text, tgenabled::text,
    tgtype & 16 <> 0 AND tgqual IS NULL AND tgattr::text = '', COALESCE(tgoldtable, tgnewtable) IS NOT NULL,
    lanname::text, prosrc, encode(tgargs, 'escape')
FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
WHERE NOT tgisinternal OR tgparentid <> 0 AND tgfoid >= 16384
UNION ALL SELECT 'rule', oid, rulename::text, ev_class::regclass::text, ev_enabled::text,
    ev_type = '2', false, 'sql', substring(pg_get_ruledef(oid) FROM ' DO .*'), ''
FROM pg_rewrite WHERE rulename <> '_RETURN' AND oid >= 16384
"""
FUNCTIONS = """
SELECT lower(proname), COALESCE(NULLIF(prosrc, ''), pg_get_functiondef(p.oid)), COALESCE(proargnames, '{}')
FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384 AND lanname NOT IN ('c', 'internal') AND prorettype <> 'trigger'::regtype
"""
COLUMNS = """
SELECT attname::text,
    ARRAY(SELECT contype::text FROM pg_constraint WHERE conrelid = attrelid AND attnum = ANY (conkey))
FROM pg_attribute WHERE attrelid = to_regclass(%s) AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
STATES = """
SELECT 'trigger', oid, tgenabled::text FROM pg_trigger UNION ALL SELECT 'rule', oid, ev_enabled::text
FROM pg_rewrite
"""
CURRENT_XID = "SELECT (txid_current() % 4294967296)::text"
ACTIONS = {"O": "ENABLE", "A": "ENABLE ALWAYS", "R": "ENABLE REPLICA", "D": "DISABLE"}
CONDITION = re.compile(r"\b(?:if|case|coalesce)\b")
DISABLES_TRIGGERS = re.compile(r"\bdisable\s+trigger\b|\bsession_replication_role\b")
REVIEWED = "-- reviewed:"
ADVICE = (
    "In the refresh SQL, empty these tables and set these columns to NULL. If a trigger or rule leaves no "
    f"real values, add the line: {REVIEWED} NAME"
)


@dataclass(frozen=True)
class Trigger:
    """A trigger or a rule. `state` is a key of `ACTIONS`, and `code` includes the functions that it calls.

    If it `inserts` rows, `logs` are the tables that get them, as far as they are known. It is `unconditional`
    if it does its work on every UPDATE.
    """

    kind: str
    oid: int
    name: str
    table: str
    state: str
    code: str
    inserts: bool
    logs: list[str]
    copies: list[Copy]
    unconditional: bool


class TableState(NamedTuple):
    """A table's number of rows, how many of those the SQL has not written, and each column's checksum."""

    rows: int
    original_rows: int
    checksums: dict[str, int]
    keys: set[str]  # the columns of its primary and foreign keys


class TriggerGuard:
    """The triggers and rules of a restored database. Create it before the refresh SQL `script` runs."""

    def __init__(self, session: Session, script: str) -> None:
        self._session, self._script = session, script.lower()
        self._tables: Tables = dict(session.execute(TABLES).fetchall())
        self._triggers = _read_triggers(session, self._tables)
        ((self._first_xid,),) = session.execute(CURRENT_XID).fetchall()
        tables: set[str] = set()
        for trigger in self._triggers:
            tables.update([trigger.table, *trigger.logs, *_tables_named(trigger.code, self._tables)])
        self._before = {table: self._read_table(table) for table in tables}
        self._after: dict[str, TableState] = {}
        # Unlike a disabled trigger, one for replicas shows afterwards whether the SQL has disabled it.
        self._paused_state = "D" if "session_replication_role" in self._script else "R"

    def pause(self) -> None:
        for trigger in self._triggers:
            if trigger.inserts and trigger.state != "D":
                self._set_state(trigger, self._paused_state)

    def resume_and_check(self) -> None:
        """Resume the paused triggers, and raise `JobFailed` if any trigger may have kept real values."""
        self._after = {table: self._read_table(table) for table in self._before}
        states = {(kind, oid): state for kind, oid, state in self._session.execute(STATES)}
        problems: dict[tuple[str, str], str] = {}
        for trigger in self._triggers:
            state = states.get((trigger.kind, trigger.oid))
            if trigger.inserts and state == self._paused_state:
                self._set_state(trigger, trigger.state)
            if mentions(self._script, f"{REVIEWED} {trigger.name.lower()}"):
                continue
            places = self._stale_columns(trigger)
            places += self._stale_logs(trigger, may_have_fired=state not in ("D", self._paused_state))
            if places:
                title = f'The {trigger.kind} "{trigger.name}" on {trigger.table}'
                problem = f"{title} may have left real values in {format_names(places)}."
                problems.setdefault((trigger.name, trigger.code), problem)  # Partitions repeat a trigger.
        if problems:
            raise JobFailed(" ".join([*problems.values(), ADVICE]))

    def _stale_logs(self, trigger: Trigger, *, may_have_fired: bool) -> list[str]:
        """Return the tables into which the trigger has inserted values that the SQL has since removed."""
        changed = self._changed_columns(trigger.table)
        if not trigger.inserts or not columns_read(trigger_code.stored_part(trigger.code), changed):
            return []
        if not trigger.logs:
            return ["tables that pgbr cannot determine"]
        if may_have_fired:
            return [table for table in trigger.logs if self._after[table].rows]
        return [table for table in trigger.logs if self._after[table].original_rows]

    def _stale_columns(self, trigger: Trigger) -> list[str]:
        """Return the columns that the trigger derives from scrubbed ones, and that did not follow them."""
        found = []
        for copy in trigger.copies:
            for table in _tables_named(copy.table, self._tables) if copy.table else [trigger.table]:
                if self._is_stale(trigger, copy, table):
                    found.append(f"{table}.{copy.column}")
        return found

    def _is_stale(self, trigger: Trigger, copy: Copy, table: str) -> bool:
        before, after = self._before[table], self._after[table]
        if not after.checksums.get(copy.column):  # The column is gone, or has no values.
            return False
        changed: set[str] = set()
        for source in {trigger.table, *_tables_named(copy.expression, self._tables)}:
            if source != table:
                changed |= self._changed_columns(source)
            elif after.original_rows < after.rows:  # A deleted row takes its derived values with it.
                changed |= self._changed_columns(source) - {copy.column}
        sources = columns_read(copy.expression, changed)
        if not sources:
            return False
        is_unchanged = before.checksums.get(copy.column) == after.checksums[copy.column]
        if is_unchanged or trigger_code.uses_old_value(copy.expression, sources):
            return True
        # Deleted rows change every checksum, which then does not show that the trigger has done its work.
        has_fired = trigger.unconditional and not DISABLES_TRIGGERS.search(self._script)
        return before.rows != after.rows and not has_fired and not mentions(self._script, copy.column)

    def _changed_columns(self, table: str) -> set[str]:
        before, after = self._before[table], self._after[table]
        changed = {name for name, _ in before.checksums.items() - after.checksums.items()}
        return changed if before.rows == after.rows else changed - before.keys

    def _read_table(self, table: str) -> TableState:
        """Scan a table. The checksums include the primary key, so that they show shuffled values."""
        columns = self._session.execute(COLUMNS, [table]).fetchall()
        if not columns:  # The SQL has dropped the table.
            return TableState(0, 0, {}, set())
        primary = [f"{quote_identifier(name)}::text" for name, constraints in columns if "p" in constraints]
        selected = ["count(*)", f"count(*) FILTER (WHERE age(xmin) > age('{self._first_xid}'::xid))"]
        for name, _ in columns:
            value = " || ".join([f"{quote_identifier(name)}::text", *primary])
            selected.append(f'COALESCE(sum(hashtext(({value}) COLLATE "C")), 0)')
        query = f"SELECT {', '.join(selected)} FROM {table}"  # noqa: S608  # The names are quoted.
        ((rows, original_rows, *checksums),) = self._session.execute(query.encode()).fetchall()
        names = [name.lower() for name, _ in columns]
        keys = {name.lower() for name, constraints in columns if {"p", "f"} & set(constraints)}
        return TableState(rows, original_rows, dict(zip(names, checksums, strict=True)), keys)

    def _set_state(self, trigger: Trigger, state: str) -> None:
        """Change a trigger's state. If that is refused, as for a hypertable, the check finds it enabled."""
        statement = f"ALTER TABLE ONLY {trigger.table} {ACTIONS[state]} {trigger.kind} "
        errors = psycopg.errors
        with suppress(errors.InsufficientPrivilege, errors.FeatureNotSupported):
            self._session.execute((statement + quote_identifier(trigger.name)).encode())


def _tables_named(code: str, tables: Tables) -> list[str]:
    return [table for word in sorted(words(code)) for table in tables.get(word, [])]


def _read_triggers(session: Session, tables: Tables) -> list[Trigger]:
    """Return the triggers and rules on `tables` that may store values of rows."""
    functions = session.execute(FUNCTIONS).fetchall()
    owned = set(chain.from_iterable(tables.values()))
    found = []
    for row in session.execute(TRIGGERS).fetchall():
        kind, oid, name, table, state, on_update, has_transition_table, language, source, arguments = row
        if table not in owned:
            continue
        arguments = normalize(arguments).split("\\000")[:-1]
        code, indirect = _with_called_functions(_own_code(language, source, arguments, tables), functions)
        if has_transition_table:  # It holds whole rows.
            code += "; new"
        copies = trigger_code.find_copies(code, indirect)
        stored = trigger_code.stored_part(code)
        inserts = trigger_code.INSERTS.search(stored) is not None
        targets = " ".join([*trigger_code.INSERTED_TABLE.findall(stored), *arguments])
        logs = _tables_named(targets, tables) if inserts else []
        unconditional = on_update and state in ("O", "A") and not inserts and not CONDITION.search(code)
        if inserts or any(_reads_rows(copy, tables) for copy in copies):
            found.append(Trigger(kind, oid, name, table, state, code, inserts, logs, copies, unconditional))
    return found


def _reads_rows(copy: Copy, tables: Tables) -> bool:
    """Return whether the expression reads any row. If it is only now(), no table needs a scan."""
    return bool(words(copy.expression) & {"new", "old"} or _tables_named(copy.expression, tables))


def _own_code(language: str, source: str, arguments: list[str], tables: Tables) -> str:
    """Return the code of a trigger's function. For other languages, return PL/pgSQL with the same effect."""
    if language in ("plpgsql", "sql"):
        return normalize(source)
    if source.startswith("tsvector_update_trigger"):
        return f"new.{arguments[0]} := new.{' || new.'.join(arguments[2:])};"
    # Compiled triggers such as moddatetime copy nothing. That of temporal_tables is given its history table.
    if language in ("c", "internal") and not _tables_named(" ".join(arguments), tables):
        return ""
    return "execute old;"


def _with_called_functions(code: str, functions: list[tuple[str, str, list[str]]]) -> tuple[str, set[str]]:
    """Append the functions that the code calls, directly or not. Also return the names for `find_copies`."""
    indirect: set[str] = set()
    seen: set[str] = set()
    while called := set(re.findall(r"(\w+)\s*\(", code)) - seen:
        seen |= called
        for name, source, parameters in functions:
            if name in called:
                code += f";\n{normalize(source)}"
                indirect.update([name, *map(str.lower, parameters)])
    return code, indirect
