"""Finding the rows that committed transactions of a streamed server changed.

`changes.transaction_changes` first finds where they changed rows:

1. It reads the commit record, which lists the subtransactions that were kept. It then reads the WAL
   backwards, a segment at a time, until a record shows that the transaction's ID had not been assigned yet.
   That may be before the base backup.
2. It writes the old and new position (`ctid`) of each changed row version to a file. Locks and the losing
   inserts of `ON CONFLICT` are not changes.

It then tries to take the values from the WAL too, as `without_replay` describes. Otherwise, `with_replay`
reads them from a recovery's temporary server:

3. It replays to just before the commit record, copies the data directory, and promotes the server there to
   read the old rows. The copy then takes the original's place, and is promoted just after the commit for the
   new rows. A transaction that only deleted or only inserted needs no copy.
4. On each side, SQL follows the updates from a row's first version to its last, also across partitions, and
   `COPY` writes the rows at those positions. The job fails unless it finds a row at each position, and each
   new row has the transaction's `xmin`.

Positions say nothing about a table that the transaction truncated, rewrote or whose columns it changed.
`whole_tables` copies all its rows on both sides and keeps the difference, which is exact because nothing else
becomes visible at that commit. A dropped table has no new rows, and a dropped column is NULL in them. `drops`
takes their definitions from a dump of the old side. Other changed definitions are found by comparing the
catalog rows that the transaction ended with those that it created, without statistics and temporary objects.
The queries use none of the source's indexes, and its event triggers and expressions are disabled, so that its
functions do not run as the temporary server's superuser.

For several transactions, one recovery stops before the first commit and another after the last.
`followed_rows` links each row's successive versions through the steps of all transactions that committed in
between, in WAL order because positions are reused. A row with a step of an unselected transaction is
interleaved. If more than one transaction wrote to a row, `own_changes` takes each selected one's old and new
version from the WAL. The WAL also has the old rows of a table or partition that was created between the
commits, which the first recovery lacks. A set is refused if one of its tables was truncated or rewritten in
between.

A clone has the streamed server's system identifier. `target` therefore also
compares the target's timeline, WAL position, replication slot and status of the transaction's ID with what is
stored. A clone on the same timeline is not recognized if it has written more WAL than the original and has
committed the same ID, while pgbr streams from a standby or is not streaming.
"""
