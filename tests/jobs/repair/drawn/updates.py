"""Triggers that tell the model which columns each update changed, even if a later one changed them back."""

import json
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from tests.jobs.repair.drawn.model import RowId
from tests.jobs.repair.drawn.tables import GENERATED, LONG, NOTES, SCHEMA, VALUES, quote

# A local setting is rolled back with its savepoint, and writes no row that pgbr would have to revert.
# The trigger's name makes it fire after those of the schema.
TRIGGER = """
CREATE FUNCTION watching.{name}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM set_config('drawn.updates', concat(
        current_setting('drawn.updates', true),
        json_build_array('{table}', OLD.uid::text, ARRAY[{columns}]), ','
    ), true);
    RETURN NEW;
END $$;
CREATE TRIGGER {name} BEFORE {event} ON "{table}" FOR EACH ROW EXECUTE FUNCTION watching.{name}()
"""


@contextmanager
def watching(session: psycopg.Connection) -> Iterator[None]:
    statements = ["SET LOCAL lock_timeout = '1min'; CREATE SCHEMA watching"]
    for table in SCHEMA:
        for event, columns in _events(session, table):
            name = f"watch_{len(statements)}"
            statements.append(TRIGGER.format(name=name, table=table, event=event, columns=columns))
    session.execute(";".join(statements))
    try:
        yield
    finally:
        session.execute("SET LOCAL lock_timeout = '1min'; DROP SCHEMA watching CASCADE")


def updated_columns(session: psycopg.Connection) -> dict[RowId, set[str]]:
    """Return the columns that the open transaction has changed in each row."""
    ((text,),) = session.execute("SELECT concat(current_setting('drawn.updates', true))")
    found = defaultdict(set)
    for table, uid, columns in json.loads(f"[{text.removesuffix(',')}]"):
        found[table, uid].update(filter(None, columns))
    return found


def _events(session: psycopg.Connection, table: str) -> Iterator[tuple[str, str]]:
    changed = []
    for name, *_ in session.execute(f"TABLE {quote(table)} LIMIT 0").description:
        column = quote(name)
        if name != GENERATED:
            changed.append(f"CASE WHEN ROW(OLD.{column})::text <> ROW(NEW.{column})::text THEN '{name}' END")
        if VALUES.get(table, {}).get(name) is NOTES:  # Storing a TOAST value again counts as a change.
            yield f"UPDATE OF {column}", f"CASE WHEN NEW.{column} ^@ '{LONG[:20]}' THEN '{name}' END"
    yield "UPDATE", ", ".join(changed)
