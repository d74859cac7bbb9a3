"""Change rows of live tables without losing later writes: the last step of a repair, and its Undo.

Transactions, a period, a backup, a time and a stored preview all supply their rows as
`jobs.repair.engine.model.changes.Changes`: the old and the new form of each row, as files for `COPY`.
`previewing` and `operations` then use one transaction in the target, with the same `steps`:

1. It loads the rows into temporary tables, and locks out writers. A preview uses a snapshot instead of the
   lock, and ends after step 3. Most repairs that only insert and update rows first try the remaining steps
   without the lock, as `jobs.repair.engine.writing.unlocked` describes.
2. It compares each row with the live one, and plans an insert, an update, a delete or nothing.
3. It checks the plan against the tables' constraints, and repeats that until skipping a row causes no further
   conflict.
4. It makes all changes in one statement. Foreign keys act only at its end, so cycles work and nothing is left
   to cascade to. Without the lock, the updates follow in their own statements. The server's counters
   of changed rows must agree with the plan.
5. It saves the changed rows' two forms, and writes the table restore's journal in version 2. Undo runs the
   same steps on those rows.

Step 1 is in `staging`, steps 2 and 3 in `merging`, `planning` and `keys`, and the rest in `writing`.
`evidence` looks beyond the changes before the lock, and `explaining` adds the risks and warnings. `tables`
describes the live tables, and `model` has the changes and the report.

Under the lock, each step sends its statements for all tables together, so that a distant server does not
multiply the writers' wait by the number of tables.

pgbr waits only for the first table's lock. If another is not free within 50 ms, it releases all and starts
with that one, so that an application's transaction does not become the victim of a deadlock.
"""
