"""Read a database's triggers and rules, with the tables and columns that they fill."""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import chain

from jobs.restore.refresh import trigger_code
from jobs.restore.refresh.trigger_code import Copy, normalize, words
from pgbr.postgres.client.connection.session import Session

Tables = dict[str, list[str]]  # For each name in lower case, its tables in all schemas, quoted as in SQL.

TABLES = """
SELECT lower(relname), array_agg(oid::regclass::text) FROM pg_class
WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND pg_has_role(relowner, 'USAGE')
GROUP BY 1
"""
# Each partition has a copy of its parent's trigger, with a separate state. The bits 8 and 16 of tgtype stand
# for DELETE and UPDATE, as do the rules' types 4 and 2. The bits 1 and 2 stand for ROW and BEFORE.
TRIGGERS = """
SELECT 'trigger', t.oid, tgname::text, tgrelid::regclass::text, tgenabled::text,
    tgtype & 24 <> 0, COALESCE(tgoldtable, tgnewtable) IS NOT NULL,
    lanname::text, prosrc, encode(tgargs, 'escape'),
    ARRAY(SELECT event FROM (VALUES ('delete', 11), ('update', 19)) e (event, b) WHERE tgtype & b = b)
FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
WHERE NOT tgisinternal OR tgparentid <> 0 AND tgfoid >= 16384
UNION ALL SELECT 'rule', oid, rulename::text, ev_class::regclass::text, ev_enabled::text,
    ev_type IN ('2', '4'), false, 'sql', substring(pg_get_ruledef(oid) FROM ' DO .*'), '', '{}'
FROM pg_rewrite WHERE rulename <> '_RETURN' AND oid >= 16384
"""
FUNCTIONS = """
SELECT lower(proname), COALESCE(NULLIF(prosrc, ''), pg_get_functiondef(p.oid)), COALESCE(proargnames, '{}')
FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384 AND lanname NOT IN ('c', 'internal') AND prorettype <> 'trigger'::regtype
"""


@dataclass(frozen=True)
class Trigger:
    """A trigger or a rule. `state` is its `tgenabled`, and `code` includes the functions that it calls.

    If it `inserts` rows, `logs` are the tables that get them, as far as they are known. It is an audit if it
    adds rows for updates or deletes, and replaces none. One that `may_cancel` an update or a delete
    `is_paused` like an audit, unless the SQL may rely on its other effects.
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
    may_cancel: bool
    is_paused: bool


def read_tables(session: Session) -> Tables:
    return dict(session.execute(TABLES).fetchall())


def tables_named(code: str, tables: Tables) -> list[str]:
    return [table for word in sorted(words(code)) for table in tables.get(word, [])]


def read_triggers(session: Session, tables: Tables) -> list[Trigger]:
    """Return the triggers and rules on `tables` that may store values of rows, or keep them."""
    functions = session.execute(FUNCTIONS).fetchall()
    owned = set(chain.from_iterable(tables.values()))
    found = []
    for *row, events in session.execute(TRIGGERS).fetchall():
        kind, oid, name, table, state, on_change, has_transition_table, language, source, arguments = row
        if table not in owned:
            continue
        arguments = normalize(arguments).split("\\000")[:-1]
        code = _own_code(language, source, arguments, tables)
        is_instead = kind == "rule" and code.startswith(" do instead")
        cancels = on_change and (is_instead or trigger_code.may_cancel(code, events))
        code, indirect = _with_called_functions(code, functions)
        if has_transition_table:  # It holds whole rows.
            code += "; new"
        copies = trigger_code.find_copies(code, indirect)
        stored = trigger_code.stored_part(code)
        inserts = trigger_code.INSERTS.search(stored) is not None
        targets = " ".join([*trigger_code.INSERTED_TABLE.findall(stored), *arguments])
        logs = tables_named(targets, tables) if inserts else []
        replaces = trigger_code.REPLACES_ROWS.search(stored) is not None
        derives = any(_reads_rows(copy, tables) for copy in copies)
        paused = on_change and not replaces and (inserts or (cancels and not derives))
        if inserts or derives or cancels:
            found.append(Trigger(kind, oid, name, table, state, code, inserts, logs, copies, cancels, paused))
    return found


def _reads_rows(copy: Copy, tables: Tables) -> bool:
    """Return whether the expression reads any row. If it is only now(), no table needs a scan."""
    return bool(words(copy.expression) & {"new", "old"} or tables_named(copy.expression, tables))


def _own_code(language: str, source: str, arguments: list[str], tables: Tables) -> str:
    """Return the code of a trigger's function. For other languages, return PL/pgSQL with the same effect."""
    if language in ("plpgsql", "sql"):
        return normalize(source)
    if source.startswith("tsvector_update_trigger"):
        return f"new.{arguments[0]} := new.{' || new.'.join(arguments[2:])};"
    # Compiled triggers such as moddatetime copy nothing. That of temporal_tables is given its history table.
    if language in ("c", "internal") and not tables_named(" ".join(arguments), tables):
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
