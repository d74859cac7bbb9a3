"""Listing the changes of a table's rows from the stored WAL, without recovering the table.

1. `period` splits the requested times into stretches of continuous WAL, and `reader` takes one at a time.
2. `scan` reads a stretch from the checkpoint before it. Page images and records give each change's old and
   new row as bytes. `following` tracks which files belong to the table, and `layouts` their columns.
3. `matches` holds a transaction's changes until it commits, and keeps those that pass the conditions
   and `text_search`. A search for a text can follow all tables in the same pass, and `row_filter` rules out
   most of their rows first. `identifiers` recognizes a text that is a UUID or a network address.
4. `printing` turns them into text, on the temporary server of `jobs.repair.decoding`.

A long period's newest WAL is read first, in a separate pass, for a `provisional` result.

Whatever cannot be read becomes a gap with a reason, so that an incomplete history never looks complete. The
result has row values, so `stored` encrypts it and lets it expire.
"""
