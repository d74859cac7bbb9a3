"""Find live rows that the source lacks, which may be its missing rows under other keys.

Finding all would need all old keys at once. So the live rows that were written last and those with the
highest keys are candidates, and each batch of old rows rules some of them out.
"""

from __future__ import annotations

from pathlib import Path

from jobs.repair.engine.planning.likeness import MAX_ROWS
from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.catalog import Description, column_list, qualified
from jobs.repair.selections.staged_rows import temporary_name
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no query contains a value

MAX_CANDIDATES = 20_000  # of each kind


class AddedRows:
    def __init__(self, session: Session, live: Description, dump: DumpedTables) -> None:
        self._session = session
        self._live = live
        self._keys = temporary_name()
        definitions = []
        for column in live.columns:
            if column.name in live.key:
                definitions.append(f"{quote_identifier(column.name)} {column.base_type}{column.collate}")
        session.execute(f"CREATE TEMPORARY TABLE {self._keys} ({', '.join(definitions)})".encode())
        encoding = live_table.encoding(session)
        # The keys pass through the worker, because only a rollback releases the lock for row security.
        with session.transaction(force_rollback=True):
            list(live_table.lift_row_security(session, live))
            lines = b"".join(live_table.copy_out(session, self._candidates(dump), encoding))
        statement = f"COPY {self._keys} ({column_list(live.key)}) FROM STDIN (ENCODING '{encoding}')"
        with session.cursor() as cursor, cursor.copy(statement.encode()) as copy:
            copy.write(lines)
        session.execute(f"ANALYZE {self._keys}")

    def texts(self, column: str) -> set[bytes]:
        """Return the candidates' values in a column of the key."""
        rows = self._session.execute(f"SELECT {quote_identifier(column)}::text FROM {self._keys}".encode())
        return {text.encode() for (text,) in rows}

    def rule_out(self, old_rows: str) -> None:
        same_key = self._live.same_key("old", "added")
        statement = f"DELETE FROM {self._keys} AS added USING {old_rows} AS old WHERE {same_key}"
        self._session.execute(statement.encode())

    @property
    def rows(self) -> str:
        """A subquery for the live rows that no batch has ruled out."""
        live = live_table.row_with_key(self._live, "added")
        return f"(SELECT live.* FROM {self._keys} AS added, {live} AS live LIMIT {MAX_ROWS})"

    def write(self, names: list[str], path: Path) -> None:
        query = f"SELECT row_number() OVER (), {column_list(names)} FROM {self.rows} AS live"
        live_table.write_changes(self._session, query, path)

    def drop(self) -> None:
        self._session.execute(f"DROP TABLE {self._keys}")

    def _candidates(self, dump: DumpedTables) -> str:
        key = qualified("live", self._live.key)
        rows = f"SELECT {', '.join(key)} FROM {self._live.source} AS live"
        if self._live.table.kind == "p":  # Only the selected partitions are compared.
            selected = queries.with_partitions(
                self._session, queries.find_tables(self._session, dump.selected)
            )
            oids = ", ".join(str(table.oid) for table in selected)
            rows += f" WHERE live.tableoid = ANY (ARRAY[{oids}]::oid[])"
        descending = ", ".join(f"{column} DESC" for column in key)
        # The age of a frozen row can have wrapped around to a negative number.
        return f"""({rows} ORDER BY abs(age(live.xmin)::bigint) LIMIT {MAX_CANDIDATES})
            UNION ({rows} ORDER BY {descending} LIMIT {MAX_CANDIDATES})"""
