"""The temporary tables that hold staged rows. In a repair of many live tables, several share each one.

Every table that a transaction creates takes about three slots in the server's lock table until the commit.
So live tables whose columns do not clash form a pool, whose temporary tables have the columns of all members,
and the member's number in `pgbr_owner`. A function returns one member's rows, and the server inlines it.

The tables last until the session ends, because dropping them at the commit would take as many slots again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import ceil

from jobs.repair.engine.tables.catalog import column_list
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and the only values are numbers

MAX_POOLS = 32  # unless columns clash
MAX_COLUMNS = 400  # of a pool with several members
# COPY cannot give a column a constant, so `Rows.destination` sets this default.
OWNER = "pgbr_owner int DEFAULT current_setting('pgbr.owner')::int"


@dataclass(eq=False)
class Pool:
    """`columns` has the definitions of its members' columns by name. `created` are kinds of `Rows`."""

    name: str
    columns: dict[str, str]
    members: int = 1
    created: set[str] = field(default_factory=set)

    def admits(self, columns: Mapping[str, str]) -> bool:
        if len(self.columns.keys() | columns.keys()) > MAX_COLUMNS:
            return False
        return all(self.columns.get(name, definition) == definition for name, definition in columns.items())


def form_pools(tables: Mapping[int, Mapping[str, str]]) -> dict[int, Pool]:
    """Return the pool of each table, given the definitions of its columns. Few tables get one each."""
    size = ceil(len(tables) / MAX_POOLS)
    pools = {}
    open_pools: list[Pool] = []
    # Equal tables come together, because columns that only some members fill mislead the planner.
    for index in sorted(tables, key=lambda index: list(tables[index].values())):
        columns = tables[index]
        pool = next((one for one in reversed(open_pools) if one.admits(columns)), None)
        if pool is None:
            pool = Pool(str(index), {}, members=0)
            open_pools.append(pool)
        pool.columns.update(columns)
        pool.members += 1
        if pool.members == size:
            open_pools.remove(pool)
        pools[index] = pool
    return pools


@dataclass(frozen=True)
class Rows:
    """One kind of rows of one live table, such as its plan. Its text is a FROM item for reading them.

    A statement that names `table` must keep to these rows with `owns`.
    """

    pool: Pool
    kind: str
    owner: int

    def __str__(self) -> str:
        return f"{self.table}({self.owner})" if self.is_shared else self.table

    @property
    def table(self) -> str:
        return f"pg_temp.pgbr_{self.kind}_{self.pool.name}"

    @property
    def is_shared(self) -> bool:
        return self.pool.members > 1

    def owns(self, alias: str) -> str:
        """Return the condition that a row of `table` is one of these."""
        return f"{alias}.pgbr_owner = {self.owner}" if self.is_shared else "true"

    def create(self, session: Session, *columns: str) -> None:
        """Create the table with `pgbr_n` and these columns, unless another member has done that."""
        own = ["pgbr_n bigint", OWNER] if self.is_shared else ["pgbr_n bigint"]
        self._create(session, [*own, *columns])

    def create_like(self, session: Session, other: Rows, *columns: str) -> None:
        self._create(session, [f"LIKE {other.table} INCLUDING DEFAULTS", *columns])

    def _create(self, session: Session, definitions: Sequence[str]) -> None:
        if self.kind in self.pool.created:
            return
        statement = f"CREATE TEMPORARY TABLE {self.table} ({', '.join(definitions)})"
        if self.is_shared:
            statement += f"""; CREATE INDEX ON {self.table} (pgbr_owner, pgbr_n);
                CREATE FUNCTION {self.table}(int) RETURNS SETOF {self.table} LANGUAGE sql STABLE
                AS 'SELECT * FROM {self.table} WHERE pgbr_owner = $1'"""
        session.execute(statement)
        self.pool.created.add(self.kind)

    def destination(self, session: Session, names: Iterable[str] = ()) -> str:
        """Return the table with a column list for `pgbr_n` and `names`. Load it before asking for another."""
        if self.is_shared:
            session.execute(f"SET LOCAL pgbr.owner = {self.owner}")
        return f"{self.table} ({column_list(['pgbr_n', *names])})"

    def where(self, condition: str) -> str:
        """Return a subquery for the rows that meet a condition, which can use their ctid."""
        return f"(SELECT * FROM {self.table} AS own WHERE {self.owns('own')} AND ({condition}))"

    def insert(self, names: Iterable[str], query: str) -> str:
        """Return the statement that adds a query's rows, which have a number and then the columns `names`."""
        columns = column_list(["pgbr_n", *names])
        if not self.is_shared:
            return f"INSERT INTO {self.table} ({columns}) {query}"
        return (
            f"INSERT INTO {self.table} (pgbr_owner, {columns}) SELECT {self.owner}, * FROM ({query}) AS added"
        )

    def delete(self, numbers: str) -> str:
        """Return the statement that deletes the rows whose numbers a query returns."""
        return f"DELETE FROM {self.table} AS own WHERE {self.owns('own')} AND pgbr_n IN ({numbers})"

    def clear(self) -> str:
        if self.is_shared:
            return f"DELETE FROM {self.table} AS own WHERE {self.owns('own')}"
        return f"TRUNCATE {self.table}"


def refill(session: Session, table: str, query: str, key: str = "") -> int:
    """Give a scratch table just a query's rows, and return their number. Its column `key` gets an index.

    The table is created on its first use, so that its later uses take no further slots.
    """
    statements = [
        f"CREATE TEMPORARY TABLE IF NOT EXISTS {table} AS {query} WITH NO DATA",
        f"TRUNCATE {table}",
        f"INSERT INTO {table} {query}",
    ]
    if key:
        index = f"{table.removeprefix('pg_temp.')}_key"
        statements.append(f"CREATE UNIQUE INDEX IF NOT EXISTS {index} ON {table} ({key})")
    return run_together(session, statements)[2].rowcount
