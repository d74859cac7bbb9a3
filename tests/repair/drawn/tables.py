"""The tables of schema.sql: their constraints for the model, the values to draw, and their snapshots."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

import psycopg

from tests import exact_values
from tests.repair.drawn.model import Exclusion, ForeignKey, Row, Snapshot, Table

LINES = "Order lines"
GENERATED = "width"


def _same(column: str, fold=str) -> Callable[[Row, Row], bool]:
    return lambda one, other: (
        None not in (one[column], other[column]) and fold(one[column]) == fold(other[column])
    )


def _same_active_rank(one: Row, other: Row) -> bool:
    return one["active"] == other["active"] == "t" and _same("rank")(one, other)


def _overlap(one: Row, other: Row) -> bool:
    if None in (one["during"], other["during"]):
        return False
    first, second = (set(range(*map(int, row["during"][1:-1].split(",")))) for row in (one, other))
    return bool(first & second)


TO_ACCOUNT = ForeignKey(("account",), "accounts", ("name",))
TO_ORDER = ForeignKey(("order",), "orders", ("id",))
SCHEMA = {
    "accounts": Table(
        ("name",),
        (Exclusion(_same("email", str.lower)),),
        (ForeignKey(("favorite",), "orders", ("id",)),),
        folded=("name",),
    ),
    "orders": Table(
        ("id",),
        foreign_keys=(TO_ACCOUNT,),
        check=lambda row: int(row["low"]) <= int(row["high"]),
        folded=("account",),
        identity="number",
    ),
    LINES: Table(("line", "order"), (Exclusion(_same("place"), deferrable=True),), (TO_ORDER,)),
    "nodes": Table(
        ("id",),
        (Exclusion(_same("code")), Exclusion(_same_active_rank)),
        (ForeignKey(("parent",), "nodes", ("id",)),),
    ),
    "bookings": Table(
        ("id",),
        (Exclusion(_overlap),),
        (ForeignKey(("code",), "nodes", ("code",)), ForeignKey(("node",), "nodes", ("id",))),
    ),
    "events": Table(("region", "id"), foreign_keys=(TO_ORDER,)),
    "tickets": Table(("id",), foreign_keys=(ForeignKey(("region", "event"), "events", ("region", "id")),)),
    "visits": Table(foreign_keys=(TO_ACCOUNT,), folded=("account",)),
    "things": Table(("id",)),
    "audit": Table(("uid",), identity="uid"),
}

# Many of these are equal as values and differ as text.
TYPES = exact_values.VALUES | {
    "numeric": ["1.0", "1.00", "1", "NaN"],
    "float8": ["0", "-0", "NaN", "0.30000000000000004", "0.3"],
    "interval": ["1 day", "24:00", "1 mon", "30 days", "-1 year +2 days -03:04"],
    "int4[]": ["{1,2}", "[0:1]={1,2}", "{{1,2}}", "{NULL}", "{}"],
    "json": ['{"a": 1}', '{"a":1}', '{"a":  1, "a": 2.50}', "null"],
    "jsonb": ["1.0", "1.00", "null", '"\\\\ \\t"'],
    "bpchar": ["a", "a ", " ", ""],
    "citext": ["a", "A"],
    "mood": ["sad", "so, so", ""],
    "price": ["2.5", "2.50"],
    "prices": ["{2.5,NULL}", "{2.50,NULL}"],
    "pair": ["(,)", '(,"")', "(0,a)", "(-0,a)", '(NaN,"a,""b")'],
    "pair[]": ['{"(,)"}', "{NULL}"],
}
# The first two are stored out of line and differ at the end. The third is compressed within its row.
LONG = random.Random(0).randbytes(3000).hex()  # noqa: S311
NOTES = [f"{LONG}a", f"{LONG}b", "z" * 9000, None, "", " ", "\\N", "\\.", "a\tb\nc\r\\", "Ünï 🐘", "it's"]
IDS = [str(number) for number in range(1, 15)]
# The columns that statements write. A foreign key's columns have no values here, and take a parent's.
VALUES = {
    "accounts": {
        "name": [name for letter in "abcdefghijkl" for name in (letter, letter.upper())],
        "email": [None, *(f"{letter}@example.com" for letter in "abcdefghijABCD")],
        "favorite": [],
        "note": NOTES,
    },
    "orders": {"id": IDS, "account": [], "low": IDS[:7], "high": IDS[2:9], "note": NOTES},
    LINES: {"order": [], "line": IDS[:4], "place": [None, *IDS], "100% note": NOTES},
    "nodes": {
        "id": IDS,
        "parent": [],
        "code": [None, "", *"abcdefghijkA"],
        "rank": [None, *IDS[:6]],
        "active": ["t", "f", None],
    },
    "bookings": {
        "id": IDS,
        "code": [],
        "node": [],
        "during": [None, *(f"[{start},{start + 3})" for start in range(0, 30, 2))],
    },
    "events": {"region": ["east", "west", "north"], "id": IDS[:6], "order": [], "note": NOTES},
    "tickets": {"id": IDS, "event": [], "region": []},
    "visits": {"account": [], "document": [None, *TYPES["json"]], "note": NOTES},
    "things": {"id": IDS, "note": NOTES} | {f"a {name}": [None, *values] for name, values in TYPES.items()},
}


def create_tables(session: psycopg.Connection) -> None:
    session.execute(Path(__file__).with_name("schema.sql").read_text())
    columns = [f"ADD {quote(f'a {name}')} {name}" for name in TYPES]
    session.execute(f"ALTER TABLE things ADD note text, {', '.join(columns)}")


def empty_tables(session: psycopg.Connection) -> None:
    """Delete all rows and reset the sequences, so that a case does not depend on earlier ones."""
    session.execute("".join(f"DELETE FROM {quote(name)};" for name in SCHEMA))
    session.execute("SELECT setval(oid, 1) FROM pg_class WHERE relkind = 'S'")
    session.execute(f"VACUUM (TRUNCATE off) {', '.join(map(quote, SCHEMA))}")


def snapshot(session: psycopg.Connection) -> Snapshot:
    """Return every row as the types' output functions write it, without the generated column."""
    cursor = session.execute("".join(f"SELECT * FROM {quote(name)} ORDER BY uid;" for name in SCHEMA))
    tables = {}
    for name in SCHEMA:
        result = cursor.pgresult
        columns = {result.fname(index).decode(): index for index in range(result.nfields)}
        columns.pop(GENERATED, None)
        tables[name] = [
            {column: _text(result.get_value(row, index)) for column, index in columns.items()}
            for row in range(result.ntuples)
        ]
        cursor.nextset()
    return tables


def quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()
