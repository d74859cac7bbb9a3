"""Find the tables that the patterns of `--table` select."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from jobs.repair.engine.tables.column_names import name_argument
from jobs.runtime.interface import JobFailed
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import NamePattern

MAX_SUGGESTIONS = 3


def match_tables(patterns: Sequence[str], keys: Collection[RelationKey], place: str) -> set[RelationKey]:
    """Return the tables that match. Raise `JobFailed` if a pattern matches none, or `InvalidFlags`."""
    found: set[RelationKey] = set()
    for pattern in [NamePattern(text, 1) for text in patterns]:
        matching = {key for key in keys if pattern.matches(*key)}
        if not matching:
            raise JobFailed(f"No table in {place} matches {pattern.text!r}. {_advice(pattern.text, keys)}")
        pattern.require_unambiguous(matching)
        found |= matching
    return found


def _advice(text: str, keys: Collection[RelationKey]) -> str:
    """Return advice on selecting the tables whose printed name is `text`."""
    typed = {text.casefold(), text.replace('"', "").casefold()}
    meant: list[RelationKey] = []
    for key in sorted(keys):
        _, name = key
        if qualified_name(key).casefold() in typed or name.casefold() in typed:
            meant.append(key)
    options = " or ".join(f"`--table {name_argument(*key)}`" for key in meant[:MAX_SUGGESTIONS])
    return f"Use {options}." if meant else "Check the name. Uppercase letters need double quotes."
