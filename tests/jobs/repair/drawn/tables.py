"""The tables of schema.sql: their constraints for the model, the values to draw, and their snapshots."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import psycopg

from tests import exact_values
from tests.jobs.repair.drawn.model import Exclusion, ForeignKey, Number, Row, Schema, Snapshot, Table

LINES = "Order lines"
GENERATED = "width"
MEMBER_TABLES = ("members", "wallets", "cards")
LAST_MEMBER = 8  # Their sequence starts here, as if it had handed out all the keys that statements draw.
SERIALS = {"members": "id", "audit": "uid"}  # the keys that come from a sequence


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


def _is_valid_total(row: Row) -> bool:
    return row["hits"] != "13" and not (row["credit"] or "").startswith("-")


def _write_money(value: Decimal) -> str:
    return f"{'-' if value < 0 else ''}${abs(value):,.2f}"


INTEGER = Number(Decimal(-(2**31)), Decimal(2**31 - 1))
# The columns that a case may adjust.
COUNTERS = {
    ("totals", "hits"): Number(Decimal(-32768), Decimal(32767)),
    ("totals", "balance"): Number(Decimal("-999.99"), Decimal("999.99")),
    ("totals", "credit"): Number(Decimal("-Infinity"), Decimal("Infinity")),
    ("totals", "cash"): Number(Decimal(-(2**63)) / 100, Decimal(2**63 - 1) / 100, _write_money),
    ("totals", "share"): Number(Decimal("-3.4e38"), Decimal("3.4e38"), lambda value: f"{float(value):g}"),
    ("orders", "low"): INTEGER,
    ("orders", "high"): INTEGER,
    (LINES, "place"): INTEGER,
    ("nodes", "rank"): INTEGER,
    ("bookings", "version"): INTEGER,
    ("members", "points"): INTEGER,
    ("wallets", "coins"): INTEGER,
}
NUMERIC_TYPES = ("int2", "int4", "int8", "numeric", "float4", "float8", "money", "price")
TO_ACCOUNT = ForeignKey(("account",), "accounts", ("name",))
TO_ORDER = ForeignKey(("order",), "orders", ("id",))
TO_MEMBER = ForeignKey(("member",), "members", ("id",))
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
        numbers=("uid", "low", "high", "number"),
        has_trigger=True,
    ),
    LINES: Table(
        ("line", "order"),
        (Exclusion(_same("place"), deferrable=True),),
        (TO_ORDER,),
        numbers=("uid", "place"),
    ),
    "nodes": Table(
        ("id",),
        (Exclusion(_same("code")), Exclusion(_same_active_rank)),
        (ForeignKey(("parent",), "nodes", ("id",)),),
        numbers=("uid", "rank"),
        has_trigger=True,
    ),
    "bookings": Table(
        ("id",),
        (Exclusion(_overlap),),
        (ForeignKey(("code",), "nodes", ("code",)), ForeignKey(("node",), "nodes", ("id",))),
        numbers=("uid", "version"),
    ),
    "events": Table(("region", "id"), foreign_keys=(TO_ORDER,), partitioned_by=("region",), has_trigger=True),
    "tickets": Table(("id",), foreign_keys=(ForeignKey(("region", "event"), "events", ("region", "id")),)),
    "visits": Table(foreign_keys=(TO_ACCOUNT,), folded=("account",)),
    "things": Table(("id",), numbers=("uid", *(f"a {name}" for name in NUMERIC_TYPES))),
    "totals": Table(
        ("id",), check=_is_valid_total, numbers=("uid", "hits", "balance", "credit", "cash", "share")
    ),
    "members": Table(("id",), numbers=("uid", "points")),
    "wallets": Table(("member",), foreign_keys=(TO_MEMBER,), numbers=("uid", "coins")),
    "cards": Table(("id",), foreign_keys=(TO_MEMBER,), has_trigger=True),
    "audit": Table(("uid",), identity="uid", numbers=()),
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
    "events": {"region": ["east", "west", "north"], "id": IDS[:6], "order": [], "remark": NOTES},
    "tickets": {"id": IDS, "event": [], "region": []},
    "visits": {"account": [], "document": [None, *TYPES["json"]], "note": NOTES},
    "things": {"id": IDS, "note": NOTES} | {f"a {name}": [None, *values] for name, values in TYPES.items()},
    "totals": {
        "id": IDS,
        "hits": [None, "-32768", "32767", *IDS[8:12], "14"],
        "balance": [None, "NaN", "999.99", "-990.00", "0.00", "90.00", "100.00", "110.50"],
        "credit": [None, "0", "2.5", "2.50", "7.125", "10"],
        "cash": [None, "92233720368547758.07", "-1000", "0", "19.99", "20"],
        "share": [None, "NaN", "3e38", "0.5", "-1.25", "2"],
        "note": NOTES,
    },
    "members": {"id": IDS[:LAST_MEMBER], "points": [None, *IDS], "nickname": NOTES},
    "wallets": {"member": [], "coins": IDS},
    "cards": {"id": IDS, "member": [], "label": NOTES},
}


def with_counters(counters: Iterable[tuple[str, str]]) -> Schema:
    """Return the schema for a repair that adjusts these tables' columns."""
    schema = dict(SCHEMA)
    for table, column in counters:
        adjusted = schema[table].adjusted | {column: COUNTERS[table, column]}
        schema[table] = replace(schema[table], adjusted=adjusted)
    return schema


def create_tables(session: psycopg.Connection) -> None:
    session.execute(Path(__file__).with_name("schema.sql").read_text())
    columns = [f"ADD {quote(f'a {name}')} {name}" for name in TYPES]
    session.execute(f"ALTER TABLE things ADD note text, {', '.join(columns)}")


def empty_tables(session: psycopg.Connection) -> None:
    """Delete all rows and reset the sequences, so that a case does not depend on earlier ones."""
    session.execute("".join(f"DELETE FROM {quote(name)};" for name in SCHEMA))
    session.execute("SELECT setval(oid, 1) FROM pg_class WHERE relkind = 'S'")
    session.execute("SELECT setval('members_id_seq', %s)", [LAST_MEMBER])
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


def next_keys(session: psycopg.Connection) -> dict[str, int]:
    """Return the key that each table's sequence will hand out next."""
    queries = [
        f"SELECT '{table}', last_value + is_called::int FROM {table}_{column}_seq"
        for table, column in SERIALS.items()
    ]
    return dict(session.execute(" UNION ALL ".join(queries)).fetchall())


def versions(session: psycopg.Connection) -> set[tuple[str, str, int, str]]:
    """Return each row's table, uid and position. Even an update that changes no value moves its row."""
    queries = [f"SELECT '{name}', uid::text, tableoid, ctid::text FROM {quote(name)}" for name in SCHEMA]
    return set(session.execute(" UNION ALL ".join(queries)))


def quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def unqualified(reported: str) -> str:
    """Return the name in `SCHEMA` of a table in a report."""
    return reported.removeprefix("public.").strip('"')


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()
