"""Random statements for the tables of schema.sql. Keys have few values, so that they often collide."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from random import Random

import psycopg

from tests.jobs.repair.drawn.model import Change, Row, Snapshot
from tests.jobs.repair.drawn.tables import COUNTERS, SCHEMA, VALUES, quote

UNSAFE = "SELECT lo_from_bytea(0, 'x')"  # A revert must refuse a transaction with this.
# Last statements of a transaction that do more than change rows. Each can run repeatedly.
ENDINGS = [
    "ALTER TABLE nodes ADD extra int; ALTER TABLE nodes DROP extra",
    "TRUNCATE audit",
    UNSAFE,
    "CREATE INDEX ON orders (low)",
    "CREATE TABLE made AS SELECT 1 AS one; DROP TABLE made",
]
RESTART = "ALTER SEQUENCE members_id_seq RESTART"
TRUNCATE = "TRUNCATE members RESTART IDENTITY CASCADE"
DELETE_AND_RESTART = f"DELETE FROM members; {RESTART}"


def reimport(random: Random, emptying: str) -> str:
    """Return statements that empty the members, and import others under the first keys."""
    return (
        f"{emptying}; INSERT INTO members (points) SELECT generate_series(1, {random.randint(1, 6)}); "
        f"INSERT INTO wallets (member) SELECT id FROM members WHERE id % 3 = {random.randrange(4)}; "
        f"INSERT INTO cards (id, member) SELECT id * 2, id FROM members WHERE id % 2 = {random.randrange(3)} "
        "ON CONFLICT DO NOTHING"
    )


@dataclass(frozen=True)
class Statement:
    """One or more SQL statements, or a COPY with its `rows`."""

    text: str
    rows: list[Row] = field(default_factory=list)

    def run(self, session: psycopg.Connection) -> None:
        if not self.rows:
            session.execute(self.text)
            return
        with session.cursor().copy(self.text) as copy:
            for row in self.rows:
                copy.write_row(list(row.values()))


class Statements:
    """Draws statements for the tables `live`. They mostly aim at the rows of `near`, if there are any.

    If they are `counting`, many of them change totals. `values` are those of the columns that exist.
    """

    def __init__(
        self,
        random: Random,
        live: Snapshot,
        near: Sequence[Change] = (),
        *,
        counting: bool = False,
        values: dict[str, dict[str, list]] = VALUES,
    ) -> None:
        self.random, self.live, self.counting, self.values = random, live, counting, values
        self.near = [change for change in near if change.table in VALUES and (change.old or change.new)]

    def draw(self) -> Statement:
        if self.counting and self.live["totals"] and self.random.random() < 0.5:
            return self._count()
        if self.counting and self.live["members"] and not self.near and self.random.random() < 0.3:
            return self._charge()
        if self.near and self.random.random() < 0.8:
            return self._follow(self.random.choice(self.near))
        table = self.random.choice([*VALUES, "accounts", "orders", "nodes", "events", "things"])
        kinds = {self.insert: 2, self._copy: 1}
        if self.live[table]:
            kinds |= {self._update: 7, self._delete: 3, self._rewrite: 1, self._lock: 1}
            if SCHEMA[table].key:
                kinds |= {self._upsert: 1, self._replace: 1, self._swap: 1, self._reuse_key: 1}
        return self.random.choices(list(kinds), list(kinds.values()))[0](table)

    def _count(self) -> Statement:
        """Return an update of the numbers in some totals, if possible of one that `near` has changed."""
        numbers = [column for table, column in COUNTERS if table == "totals"]
        contested = [
            (change.new["uid"], column)
            for change in self.near
            if change.table == "totals" and change.kind == "updated"
            for column in numbers
            if change.old[column] != change.new[column]
        ]
        columns, where = self.random.sample(numbers, 2), self._where("totals")
        if contested:
            uid, column = self.random.choice(contested)
            columns, where = [column], f"uid = {uid}"
        return Statement(self._set("totals", _pick(self._row("totals"), columns), where))

    def _charge(self) -> Statement:
        """Insert a card and change its member's totals, as a trigger would."""
        member = self.random.choice(self.live["members"])["id"]
        return Statement(
            f"{_insert('cards', self._row('cards') | {'member': member})}; "
            f"UPDATE members SET points = points - 1 WHERE id = {member}; "
            f"UPDATE wallets SET coins = coins - 1 WHERE member = {member}"
        )

    def empty(self, table: str) -> Statement:
        return Statement(f"DELETE FROM {quote(table)}")

    def insert(self, table: str) -> Statement:
        row = self._row(table)
        if SCHEMA[table].key:
            return Statement(_insert(table, row))
        # The model cannot tell duplicates apart. To keep their pairing unambiguous, rows with a negative uid
        # only get more duplicates, and the other rows are only updated and deleted.
        if self.random.random() < 0.5:
            row = dict.fromkeys(row) | {"uid": self.random.choice(["-1", "-2"])}
        uid = _literal(row.pop("uid")) if "uid" in row else "nextval('uids')"
        return Statement(
            f"INSERT INTO {table} (uid, {_names(row)}) SELECT uid::int, {_literals(row.values())} "
            f"FROM (SELECT {uid} AS uid) AS one, generate_series(1, {self.random.randint(1, 3)})"
        )

    def _follow(self, change: Change) -> Statement:
        """Return a write that meets an earlier change: to its row, with its old values, or of a child."""
        table, old, new = change.table, change.old, change.new
        where = f"uid = {(new or old)['uid']}"
        options = [self._child(table, new or old)]
        if new:
            options += [self._set(table, self._some_values(table), where) for _ in range(3)]
            options.append(f"DELETE FROM {quote(table)} WHERE {self._some_duplicates(table, where)}")
        if new and SCHEMA[table].partitioned_by:
            options += [self._set(table, _pick(self._row(table), SCHEMA[table].partitioned_by), where)] * 3
        if new and not old and SCHEMA[table].key and SCHEMA[table].foreign_keys:  # Someone corrects a part.
            options += [f"DELETE FROM {quote(table)} WHERE {where}"] * 3
        if old:
            column = self.random.choice(list(self.values[table]))
            options += [_insert(table, self._row(table) | {column: old[column]}), _insert(table, old)]
            options.append(_insert(table, self._row(table) | _pick(old, SCHEMA[table].key)))
        if old and new and (changed := [name for name in self.values[table] if old[name] != new[name]]):
            for columns in (changed, [self.random.choice(changed)]):
                options.append(self._set(table, _pick(old, columns), where))
        return Statement(self.random.choice(options))

    def _child(self, table: str, parent: Row) -> str:
        keys = [(name, key) for name in VALUES for key in SCHEMA[name].foreign_keys if key.parent == table]
        if not keys:
            return self.insert(table).text
        name, key = self.random.choice(keys)
        reference = dict(zip(key.columns, _pick(parent, key.referenced).values(), strict=True))
        return _insert(name, self._row(name) | reference)

    def _copy(self, table: str) -> Statement:
        rows = [self._row(table) for _ in range(2)]
        return Statement(f"COPY {quote(table)} ({_names(rows[0])}) FROM STDIN", rows)

    def _upsert(self, table: str) -> Statement:
        key = SCHEMA[table].key
        row = self._row(table)
        if self.random.random() < 0.5:
            row |= _pick(self.random.choice(self.live[table]), key)
        column = quote(self.random.choice(list(row)))
        action = self.random.choice(["NOTHING", *[f"UPDATE SET {column} = excluded.{column}"] * 3])
        return Statement(f"{_insert(table, row)} ON CONFLICT ({_names(key)}) DO {action}")

    def _update(self, table: str) -> Statement:
        if table == "orders" and self.random.random() < 0.05:
            return Statement(f"UPDATE orders SET number = DEFAULT WHERE {self._where(table)}")
        return Statement(self._set(table, self._some_values(table), self._where(table)))

    def _rewrite(self, table: str) -> Statement:
        return Statement(f"UPDATE {quote(table)} SET uid = uid WHERE {self._where(table)}")

    def _delete(self, table: str) -> Statement:
        return Statement(f"DELETE FROM {quote(table)} WHERE {self._where(table)}")

    def _lock(self, table: str) -> Statement:
        mode = self.random.choice(["UPDATE", "SHARE", "KEY SHARE"])
        return Statement(f"SELECT FROM {quote(table)} WHERE {self._where(table)} FOR {mode}")

    def _replace(self, table: str) -> Statement:
        """Delete a row, and insert it again or insert another with its key."""
        old = self.random.choice(self.live[table])
        new = self.random.choice([old, self._row(table) | _pick(old, SCHEMA[table].key)])
        return Statement(
            f"DELETE FROM {quote(table)} WHERE uid = {old['uid']}; {_insert(table, new, own_uid=False)}"
        )

    def _reuse_key(self, table: str) -> Statement:
        """Change a row's key, and give the old one to a new row."""
        old, key = self.random.choice(self.live[table]), SCHEMA[table].key
        update = self._set(table, _pick(self._row(table), key), f"uid = {old['uid']}")
        return Statement(f"{update}; {_insert(table, self._row(table) | _pick(old, key))}")

    def _swap(self, table: str) -> Statement:
        one, other = self.random.choices(self.live[table], k=2)
        column = self.random.choice(list(self.values[table]))
        steps = [(one, self._row(table)), (other, one), (one, other)]
        updates = [self._set(table, _pick(source, [column]), f"uid = {row['uid']}") for row, source in steps]
        return Statement("; ".join(updates))

    def _set(self, table: str, values: Row, where: str) -> str:
        terms = [f"{quote(name)} = {_literal(value)}" for name, value in values.items()]
        return f"UPDATE {quote(table)} SET {', '.join(terms)} WHERE {self._some_duplicates(table, where)}"

    def _where(self, table: str) -> str:
        uid = int(self.random.choice(self.live[table])["uid"])
        where = self.random.choices([f"uid = {uid}", f"uid % 3 = {uid % 3}", "true"], [6, 3, 1])[0]
        return where if SCHEMA[table].key else self._some_duplicates(table, f"uid > 0 AND {where}")

    def _some_duplicates(self, table: str, where: str) -> str:
        if SCHEMA[table].key or self.random.random() < 0.5:
            return where
        return f"ctid IN (SELECT ctid FROM {table} AS t WHERE {where} ORDER BY t::text LIMIT 1)"

    def _some_values(self, table: str) -> Row:
        row = self._row(table)
        most = 20 if table == "things" else 2
        return _pick(row, self.random.sample(list(row), self.random.randint(1, most)))

    def _row(self, table: str) -> Row:
        row = {name: self.random.choice(values or [None]) for name, values in self.values[table].items()}
        for key in SCHEMA[table].foreign_keys:
            if self.live[key.parent] and self.random.random() < 0.8:
                parent = self.random.choice(self.live[key.parent])
                row.update(zip(key.columns, _pick(parent, key.referenced).values(), strict=True))
        return row


def _pick(row: Row, columns: Iterable[str]) -> Row:
    return {name: row[name] for name in columns}


def _insert(table: str, row: Row, *, own_uid: bool = True) -> str:
    row = {name: value for name, value in row.items() if own_uid or name != "uid"}
    values = _literals(row.values())
    return f"INSERT INTO {quote(table)} ({_names(row)}) OVERRIDING SYSTEM VALUE VALUES ({values})"


def _names(columns: Iterable[str]) -> str:
    return ", ".join(map(quote, columns))


def _literals(values: Iterable[str | None]) -> str:
    return ", ".join(map(_literal, values))


def _literal(value: str | None) -> str:
    return "NULL" if value is None else "'" + value.replace("'", "''") + "'"
