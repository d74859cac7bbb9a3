"""Taking the values of a revert from the WAL alone, so that its cost does not depend on the database's size.

From a checkpoint on, the WAL has each changed row as bytes. Those mean nothing without the table's definition
at that time, and only the present one is at hand. `reading.find_rows` therefore works in these steps:

1. `live` reads the present definitions, and the IDs of the transactions that last changed them.
2. A temporary server with only catalogs pairs the steps, which gives the records whose rows are needed.
3. One pass over the WAL collects those rows. Meanwhile, `earlier_wal` proves that every definition was
   committed before the first selected transaction, so that the present ones also held then. A table that was
   created later must have been defined before the first selected transaction that wrote to it.
4. `printing` has the temporary server write the rows as text, and `sequence_positions` adds the sequences.

Any step may raise `NeedsReplay`, and then nothing of this attempt is used.
"""


class NeedsReplay(Exception):
    """The WAL alone does not prove the rows. The message continues "because ...", and has no row values."""
