"""Take a mistake out of a value that was edited again later, and keep that edit.

A revert knows three versions of a value: `old` is from before the mistake, `new` from after it, and `live` is
the present one. `values` merges them, as JSON (`json_objects`) or by line (`lines`). `planning.merged_rows`
does that for the staged changes, unless `checksums` finds a column that depends on the whole value. `parts`
lists the changed keys or lines for the samples.
"""
