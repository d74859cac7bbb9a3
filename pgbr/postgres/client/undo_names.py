"""Names of the schemas and tables in which an in-place table restore keeps rows for Undo."""

from __future__ import annotations

import re
from uuid import UUID

PREFIX = "pgbr_undo_"
DIGITS = 12
# Valid both as a regular expression and, followed by *, as a pg_dump pattern.
NAME = PREFIX + "[0-9a-f]" + f"{{{DIGITS}}}"
# A regular expression for the whole name of a journal, or of a table that `Journal.undo_table` names.
TABLE_NAME = NAME + "(_[0-9]+_[0-9]+_.+)?"
DUMP_EXCLUSIONS = (f"--exclude-schema={NAME}", f"--exclude-table=*.{NAME}*")


def undo_schema_name(job_id: UUID) -> str:
    """Return the name of a job's undo schema, which is also the prefix of its undo tables."""
    return PREFIX + job_id.hex[:DIGITS]


def is_undo_table(schema: str, table: str) -> bool:
    return bool(re.fullmatch(NAME, schema) or re.fullmatch(TABLE_NAME, table, re.DOTALL))


def is_not_undo(column: str) -> str:
    """Return an SQL condition that is false if `column` names an undo schema or table."""
    return f"{column} OPERATOR(pg_catalog.!~) '^{NAME}'"
