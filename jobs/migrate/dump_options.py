"""The pg_dump options of `enqueue_migration`, whose flags have a prefix that the restore options lack."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from jobs.pgtools.dump.options import BY_NAME
from jobs.pgtools.errors import InvalidFlags, PgToolsError

DUMP_PREFIX = "dump-"
# A migration's dump is not stored, so offer only the options that control what is dumped and how it is read,
# not those for the output format.
DUMP_OPTIONS = tuple(
    BY_NAME[name]
    for name in (
        "jobs", "data_only", "schema_only", "schemas", "exclude_schemas", "tables", "exclude_tables",
        "exclude_table_data", "large_objects", "lock_wait_timeout", "role", "no_publications",
        "no_subscriptions", "no_unlogged_table_data", "enable_row_security", "quote_all_identifiers",
    )
)  # fmt: skip
_PREFIXED = {field.flag: f"--{DUMP_PREFIX}{field.option}" for field in DUMP_OPTIONS} | {
    f"--no-{field.option}": f"--no-{DUMP_PREFIX}{field.option}"
    for field in DUMP_OPTIONS
    if field.kind == "either"
}
_FLAGS = re.compile(r"`--[^`\n]{1,200}`")
_FLAG = re.compile(r"--[a-z-]+")


def prefix_dump_flags(message: str) -> str:
    """Rewrite a message about a dump for a migration: `--table` becomes `--dump-table`."""
    return _FLAGS.sub(lambda span: _FLAG.sub(lambda flag: _PREFIXED.get(flag[0], flag[0]), span[0]), message)


@contextmanager
def dump_side_errors() -> Iterator[None]:
    """Apply `prefix_dump_flags` to any `PgToolsError` from a block that handles the source of a migration."""
    try:
        yield
    except PgToolsError as error:
        error.args = (prefix_dump_flags(str(error)),)
        if isinstance(error, InvalidFlags):
            error.problems = [prefix_dump_flags(problem) for problem in error.problems]
        raise
