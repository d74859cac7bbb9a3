"""The shapes of databases, each with the mistakes that are made in it and the features that it can affect."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

ROWS = 5
COLUMNS = "id int PRIMARY KEY, name text NOT NULL, doc jsonb NOT NULL, note text"
VALUES = "i, 'name ' || i, jsonb_build_object('plan', 'paid', 'seats', i), 'note ' || i"
WRONG_VALUES = """name = 'wrong', doc = doc || '{"plan": "wrong"}'"""
LATER_VALUES = """doc = doc || '{"seats": 0}'"""


@dataclass(frozen=True)
class Layout:
    """The SQL of one database. Each text in a list is one transaction.

    `tables` have `COLUMNS`, and the mistakes change their rows. `update` sets every name to "wrong", and
    `edit` then changes other parts of the same values. `delete` empties the tables.
    """

    create: list[str]
    tables: list[str]
    update: list[str]
    edit: list[str]
    delete: list[str]


@dataclass(frozen=True)
class Shape:
    """A kind of database. `small` is its number of `unit`, and `delay` the seconds added to a round trip."""

    name: str
    unit: str
    small: int
    layout: Callable[[int], Layout]
    features: str
    delay: float = 0


def _table(name: str, columns: str = "", values: str = "", rows: int = ROWS) -> str:
    """Return the SQL for a filled table. Further `columns` and `values` start with a comma."""
    return (
        f"CREATE TABLE {name} ({COLUMNS}{columns});"
        f"INSERT INTO {name} SELECT {VALUES}{values} FROM generate_series(1, {rows}) i;"
    )


def _layout(create: list[str], tables: list[str], wrong: str = "", later: str = "") -> Layout:
    """Return a layout whose mistakes are one transaction each. `wrong` and `later` are more assignments."""
    update = "".join(f"UPDATE {table} SET {WRONG_VALUES}{wrong};" for table in tables)
    edit = "".join(f"UPDATE {table} SET {LATER_VALUES}{later};" for table in tables)
    delete = "".join(f"DELETE FROM {table};" for table in tables)
    return Layout(create, tables, [update], [edit], [delete])


def schemas(count: int) -> Layout:
    """Each tenant has a schema with one table, which refers to a shared one."""
    create = [_table("public.plans")]
    tables = []
    for number in range(count):
        table = f"tenant_{number}.accounts"
        reference = ", plan_id int REFERENCES public.plans"
        create.append(f"CREATE SCHEMA tenant_{number};" + _table(table, reference, ", i"))
        tables.append(table)
    return _layout(create, tables)


def chain(depth: int) -> Layout:
    """Each table refers to the one before it. In the first, each row refers to the row before it."""
    reference = ", parent_id int REFERENCES public.level_{} ON DELETE CASCADE"
    create = [_table("public.level_0", reference.format(0), ", nullif(i - 1, 0)", max(depth, ROWS))]
    for number in range(1, depth):
        create.append(_table(f"public.level_{number}", reference.format(number - 1), ", i"))
    return _layout(create, [f"public.level_{number}" for number in range(depth)])


def wide(count: int) -> Layout:
    names = [f"measure_{number}" for number in range(count)]
    columns = "".join(f", {name} int" for name in names)
    wrong = "".join(f", {name} = 0" for name in names)
    return _layout([_table("public.facts", columns, ", i" * count, rows=20)], ["public.facts"], wrong)


def values(lines: int) -> Layout:
    """Each row has a text with that many lines, and a JSON object with as many keys."""
    fill = f"""
        UPDATE public.pages SET (note, doc) = (
            SELECT string_agg('line ' || i || ' ' || md5(id || ' ' || i), E'\\n'),
                doc || jsonb_object_agg('key ' || i, md5(i || ' ' || id))
            FROM generate_series(1, {lines}) i)
    """
    wrong = ", note = replace(note, '00 ', '00 wrong ')"  # Every hundredth line changes.
    later = ", note = replace(note, '50 ', '50 edited ')"
    return _layout([_table("public.pages"), fill], ["public.pages"], wrong, later)


def roles(count: int) -> Layout:
    """Each role can log in, is in a group, and has privileges on all tables and on one column."""
    tables = [f"public.shared_{number}" for number in range(3)]
    create = [*map(_table, tables), "CREATE ROLE shape_group"]
    names = ", ".join(f"shape_{number}" for number in range(count))
    for number in range(count):
        create.append(f"CREATE ROLE shape_{number} LOGIN IN ROLE shape_group")
    create.append(f"GRANT SELECT, INSERT ON {', '.join(tables)} TO {names}")
    create.append(f"GRANT UPDATE (note) ON {tables[0]} TO {names}")
    return _layout(create, tables)


def sequences(count: int) -> Layout:
    create = [_table("public.invoices", ", number serial")]
    for number in range(count):
        create.append(f"CREATE SEQUENCE numbers_{number}; SELECT nextval('numbers_{number}')")
    return _layout(create, ["public.invoices"])


def transactions(count: int) -> Layout:
    """The mistakes commit row by row."""
    ids = range(1, max(count, ROWS) + 1)
    return replace(
        _layout([_table("public.users", rows=len(ids))], ["public.users"]),
        update=[f"UPDATE public.users SET {WRONG_VALUES} WHERE id = {id}" for id in ids],
        delete=[f"DELETE FROM public.users WHERE id = {id}" for id in ids],
    )


SHAPES = (
    Shape(
        "schemas",
        "schemas",
        40,
        schemas,
        "backup drill restore refresh migration recovery revert period",
    ),
    Shape("chain", "levels", 20, chain, "undelete missing drop"),
    Shape("wide", "columns", 100, wide, "revert"),
    Shape("values", "lines", 960, values, "revert"),  # pgbr merges at most 10,000 lines.
    Shape("roles", "roles", 100, roles, "backup drill restore refresh"),
    Shape("sequences", "sequences", 200, sequences, "backup restore migration"),
    Shape("transactions", "transactions", 300, transactions, "revert"),
    Shape("distant", "schemas", 3, schemas, "backup restore migration undelete", delay=0.03),
)
# This shows the fixed costs of every feature.
ALMOST_EMPTY = Shape("almost empty", "schemas", 2, schemas, "")
