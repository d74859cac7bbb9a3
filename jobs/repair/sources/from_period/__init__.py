"""Repairs that revert the difference between two states of some tables.

`jobs.repair.sources.source_reader` opens each state as a dump, and this package compares them a table at a
time:

1. It writes the columns that both states and the live table share as lines of `COPY`, sorts them, and cancels
   equal lines on the worker.
2. It loads the rest into temporary tables in the target. It compares them again with their types, because two
   dumps can write one value differently.
3. It pairs the rows by key, looks for evidence of reused keys, and applies the conditions. These are never
   free SQL, which would run as the tables' owner.
"""
