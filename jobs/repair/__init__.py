"""Taking back a mistake in the live database, while keeping all later writes.

`enqueue` runs the `checks` on one of the `orders`, and a worker takes it through `processor` in three steps:

1. One of the `sources` gives the old and the new form of each row that the mistake changed, as the files of
   `engine.model.changes`. `from_transaction` finds them in the WAL. `from_period` compares two earlier
   states, and `from_backup` compares one with the live rows, so neither can tell a mistake from an intended
   change.
2. `key_evidence` adds which keys may name other rows by now, by the rules in `keys`.
3. The `engine` loads the files into temporary tables of the target and matches them with the live rows. It
   writes those without a conflict in one transaction, together with what Undo needs.

A preview writes nothing. `previews` keeps its files, encrypted, so that applying it needs no second reading.

Histories use two packages too: `selections` has the user's tables and conditions, and `decoding` prints rows.
"""
