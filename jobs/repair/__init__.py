"""Taking back a mistake in the live database, while keeping all later writes.

`enqueue` checks an `order`, and a worker runs it through `processor` in three steps:

1. A `source` gives the old and the new form of each row that the mistake changed, as the files of
   `rows.changes`. `from_transaction` finds them in the WAL. `from_period` compares two earlier states, and
   `from_backup` compares one with the live rows, so neither can tell a mistake from an intended change.
2. `key_evidence` adds which keys may name other rows by now.
3. The engine in `rows` loads the files into temporary tables of the target and matches them with the live
   rows. It writes those without a conflict in one transaction, together with what Undo needs.

A preview writes nothing. `stored` keeps its files, encrypted, so that applying it needs no second reading.
"""
