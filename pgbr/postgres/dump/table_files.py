"""The data file of each dumped table, which changes when the table is truncated, rewritten or replaced."""

from __future__ import annotations

from dataclasses import dataclass, field

from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_rows
from pgbr.postgres.dump.flags import Children, DumpFlags
from pgbr.postgres.dump.selected_objects import FROM, QUALIFIED_NAME, relations_with_rows

TableFiles = dict[str, bytes]

# These functions ignore the transaction's snapshot. The name shows that another table was renamed into place.
# A new column may have taken the name of an old one, and is empty in an older snapshot.
COLUMNS = "c.relnatts + num_nonnulls(has_column_privilege(c.oid, (c.relnatts + 1)::int2, 'SELECT'))"
CURRENT_FILE = name_bytes(f"concat_ws(' ', pg_relation_filenode(c.oid), {COLUMNS}, c.oid::regclass)")
# An open transaction updates its catalog cache only when it takes a lock that it does not hold yet.
SETUP = "SET LOCAL quote_all_identifiers = off; SELECT FROM pg_catalog.pg_am LIMIT 0"


@dataclass(frozen=True)
class TableState:
    """The dumped tables' files, and the children that the dump's patterns cover, at one moment."""

    files: TableFiles = field(default_factory=dict)
    children: Children = field(default_factory=Children)


def read_table_files(conn: Session, flags: DumpFlags) -> TableFiles:
    """Return the current file of each table whose rows are dumped, without locking the tables.

    Within an older snapshot, the result is as recent as the transaction's last new lock. The first call takes
    one. Raise `QueryFailed` on a database error.
    """
    where, values = relations_with_rows(flags)
    query = f"SELECT {QUALIFIED_NAME}, {CURRENT_FILE} {FROM} WHERE c.relkind = 'r' AND {where}"
    return {decode_name(name): file for name, file in read_rows(conn, query, values, setup=SETUP)}


def rewritten_tables(before: TableFiles, after: TableFiles) -> list[str]:
    return sorted(name for name, file in after.items() if before.get(name, file) != file)
