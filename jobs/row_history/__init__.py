"""The committed changes to the rows of a table, read from the stored WAL without a replay."""
