"""Receiving and reading PostgreSQL's write-ahead log (WAL). Nothing here knows about jobs or storages.

`replication`, `receive` and `basebackup` get the WAL and base backups from a server. There are two readers:

- `waldump` runs pg_waldump, which verifies checksums and knows every kind of record, but prints no rows.
  `indexer` uses it to find drops and large transactions, and `target` to find where a recovery must stop.
- `walker` finds the records in the bytes themselves, which is faster. `control_records` and `sequences`
  decode some of them. `heap` follows a table's pages to get each change's old and new row or their
  positions, and `rows` splits such a row into its stored values.

A record names a table only by the number of its file, so callers need a catalog to know what it changed.
"""
