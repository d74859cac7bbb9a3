"""The pg_dump options of a migration, whose flags have a prefix that the restore options lack."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from pgbr.postgres.client.errors import InvalidFlags, PgToolsError
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.options import BY_NAME
from pgbr.util.references import Reference, render

SINGLE_JOB_MESSAGE = "`--jobs`: Parallel jobs require a staged migration (`--staged`)."
MANAGED_OPTIONS = ("format", "compress", "clean", "if_exists", "create")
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
PREFIXED = {field.option: f"{DUMP_PREFIX}{field.option}" for field in DUMP_OPTIONS} | {
    f"no-{field.option}": f"no-{DUMP_PREFIX}{field.option}"
    for field in DUMP_OPTIONS
    if field.kind == "either"
}


def prefix_dump_flags(message: str) -> str:
    """Render a message about a dump for a migration: `--table` becomes `--dump-table`."""
    return render(message, _prefixed)


def _prefixed(reference: Reference) -> str | None:
    if reference.words or not any(name in PREFIXED for name, _ in reference.options):
        return None
    words = (word for name, value in reference.options for word in (f"--{PREFIXED.get(name, name)}", value))
    return f"`{shlex.join(filter(None, words))}`"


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


@dump_side_errors()
def migration_dump_flags(values: object, *, staged: bool) -> DumpFlags:
    """Return the pg_dump options for a migration. pgbr chooses the format. Raises `InvalidFlags`."""
    if not isinstance(values, Mapping):
        return DumpFlags.from_dict(values)
    values = {name: value for name, value in values.items() if (name, value) != ("jobs", "auto")}
    chosen = [
        f"{name}: This option cannot be set for a migration." for name in MANAGED_OPTIONS if name in values
    ]
    if not staged and values.get("jobs", 1) != 1:
        chosen.append(SINGLE_JOB_MESSAGE)
    if chosen:
        raise InvalidFlags(chosen)
    return DumpFlags.from_dict({**values, "format": "directory" if staged else "custom"})
