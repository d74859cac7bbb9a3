"""Recognize the backups of versions whose `--table` dumped a parent without its children."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dumpfiles.patterns import NamePattern

# The manifest of every later backup with table patterns has this key.
CHILDREN_KEY = "children"


def possibly_empty_parents(manifest: Mapping[str, Any]) -> list[str]:
    """Return the selected tables whose rows such a backup may lack, judging by its manifest.

    The manifest does not list children. A table counts if it is partitioned and no rows were recorded for
    it, or if it is empty and either was selected by name or the whole backup is empty.
    """
    if CHILDREN_KEY in manifest:
        return []
    try:
        flags = DumpFlags.from_dict(manifest.get("flags"))
    except InvalidFlags:
        return []
    if not (flags.tables and flags.dumps_rows()):
        return []
    sizes = _section(manifest, "database", "table_bytes")
    kinds = _section(manifest, "fingerprint", "kinds")
    if not kinds:
        known = "table_bytes" in _section(manifest, "database")
        return list(flags.tables) if known and not any(sizes.values()) else []
    if _section(kinds, "table").get("others"):  # The lists are cut off, so a wildcard matched thousands.
        return []
    counts = {name: str(value).partition(" ")[0] for name, value in _section(kinds, "rows", "named").items()}
    tables = _section(kinds, "table", "named")
    suspects = _suspect_tables(tables, counts, sizes, flags)
    return [name for name in suspects if not matches_any([*flags.exclude_table_data], name)]


def _suspect_tables(
    tables: Mapping[str, Any], counts: Mapping[str, str], sizes: Mapping[str, Any], flags: DumpFlags
) -> list[str]:
    """Return the `tables` whose recorded row count and size suggest that the rows of children are missing."""
    # Partitions are counted under their root table. Those that are partitioned themselves have no size.
    roots = tuple(name.partition(".")[2] for name in counts.keys() - sizes.keys())
    has_rows = any(count != "0" for count in counts.values())
    by_name = [pattern for pattern in flags.tables if not set(pattern) & set("*?")]
    suspects: list[str] = []
    for name in tables:
        if name in counts:
            is_empty = name in sizes and counts[name] == "0"
            if is_empty and (not has_rows or matches_any(by_name, name)):
                suspects.append(name)
        elif name not in sizes and not name.partition(".")[2].startswith(roots):
            suspects.append(name)
    return suspects


def matches_any(patterns: list[str], table: str) -> bool:
    schema, _, name = table.partition(".")
    try:
        return any(NamePattern(pattern, 1).matches(schema, name) for pattern in patterns)
    except InvalidFlags:  # Only a server can evaluate a regular expression.
        return False


def _section(value: object, *keys: str) -> Mapping[str, Any]:
    """Return the object under `keys`, or {}, because an imported manifest may contain anything."""
    for key in keys:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value if isinstance(value, Mapping) else {}
