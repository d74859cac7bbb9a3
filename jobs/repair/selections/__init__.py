"""The tables, columns and rows that a user selects, for every source of a repair and for row histories.

`selection` parses the options, and `conditions` and `unrelated_keys` check them against the live catalog.
`narrowing` decides which conditions and foreign keys apply to each table. `row_filter` then tests
`staged_rows` in the target, so that a condition has PostgreSQL's meaning, and `typed_values` looks for
mistyped values among them.
"""
