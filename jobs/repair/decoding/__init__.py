"""Turning the bytes of rows in the WAL into text, for histories and reverts.

Only PostgreSQL knows how to print every type. `catalog` reads the definitions from the live database,
`server` recovers just the catalogs of a base backup, and `decoder` has that server print the values.
`composites` gives the bytes a form that the server accepts.
"""
