"""The scope of a backup: how much of the database it contains, derived from its pg_dump flags."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

from pgbr.postgres.options import SECTIONS

FULL = "full"
SCHEMA_ONLY = "schema_only"
DATA_ONLY = "data_only"
SELECTED = "selected"
BASE_BACKUP = "base_backup"  # A copy of a server's files. It never takes the place of a dump.
LABELS = {
    FULL: "full",
    SCHEMA_ONLY: "schema only",
    DATA_ONLY: "data only",
    SELECTED: "selected objects",
    BASE_BACKUP: "base backup",
}
PHYSICAL = "physical"  # the flag of a base backup

# Flags that hold patterns, with the noun that introduces the patterns in a message.
SELECTING = {"schemas": "schemas", "tables": "tables", "extensions": "extensions"}
EXCLUDING = {
    "exclude_schemas": "schemas",
    "exclude_tables": "tables",
    "exclude_table_data": "rows of",
    "exclude_extensions": "extensions",
}
OMITTING = {
    "no_unlogged_table_data": "rows of unlogged tables",
    "no_privileges": "privileges",
    "no_policies": "row security policies",
    "no_publications": "publications",
    "no_subscriptions": "subscriptions",
    "no_comments": "comments",
    "no_security_labels": "security labels",
    "no_tablespaces": "tablespace assignments",
    "no_table_access_method": "table access methods",
    "no_toast_compression": "TOAST compression methods",
}
# One of these patterns in one of these flags excludes every row of the database.
EXCLUDING_ROWS = ("exclude_schemas", "exclude_tables", "exclude_table_data")
MATCH_ALL = ("*", "*.*")


class Coverage(IntEnum):
    """A ranking of how much of a database a backup contains: no data, some data or everything.

    A backup can take the place of another only if its coverage is at least as high.
    """

    NO_DATA = 0
    SOME_DATA = 1
    FULL = 2


@dataclass(frozen=True)
class Scope:
    """The part of a database that a backup contains: full, schema only, data only or selected objects.

    `kind` is a key of `LABELS`. `selection` lists what the backup is limited to and `omissions` what it
    excludes, as phrases such as "tables audit_log". A backup that only has omissions is still full.
    """

    kind: str = FULL
    selection: tuple[str, ...] = ()
    omissions: tuple[str, ...] = ()

    @property
    def is_full(self) -> bool:
        return self.kind == FULL

    @property
    def is_complete(self) -> bool:
        """Whether the backup is full and omits nothing."""
        return self.is_full and not self.omissions

    @property
    def has_data(self) -> bool:
        return self.kind not in (SCHEMA_ONLY, BASE_BACKUP)

    @property
    def coverage(self) -> Coverage:
        if self.is_full:
            return Coverage.FULL
        return Coverage.SOME_DATA if self.has_data else Coverage.NO_DATA

    @property
    def label(self) -> str:
        return LABELS[self.kind]

    @property
    def description(self) -> str:
        """Describe the backup's scope with its details, such as "full (without rows of audit_log)"."""
        details = [f"only {item}" for item in self.selection] + [f"without {item}" for item in self.omissions]
        return f"{self.label} ({'; '.join(details)})" if details else self.label

    def as_dict(self) -> dict[str, Any]:
        """Return the backup's scope as a dict with the keys `scope`, `selection` and `omissions`."""
        return {"scope": self.kind, "selection": list(self.selection), "omissions": list(self.omissions)}


def scope_of(flags: object) -> Scope:
    """Return the scope of a backup made with `flags`, a dict as `DumpFlags.to_dict` returns it.

    Unknown keys and values of the wrong type are ignored, so that every stored backup has a scope.
    """
    given: Mapping[str, Any] = flags if isinstance(flags, Mapping) else {}
    if given.get(PHYSICAL) is True:
        return Scope(BASE_BACKUP)
    sections = [name for name in SECTIONS if name in _items(given, "section")] or list(SECTIONS)
    selection = _pattern_phrases(given, SELECTING)
    if len(sections) < len(SECTIONS):
        selection.append(f"sections {', '.join(sections)}")
    if given.get("enable_row_security") is True:
        selection.append("rows visible under row security")

    if given.get("schema_only") is True or "data" not in sections or _excludes_all_rows(given):
        kind = SCHEMA_ONLY
    elif given.get("data_only") is True or "pre-data" not in sections:
        kind = DATA_ONLY
    elif selection:
        kind = SELECTED
    else:
        kind = FULL
    return Scope(kind, tuple(selection), tuple(_omissions(given)))


def for_full_backup(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the flags without those that make a backup partial. Exclusions of single objects stay."""
    limiting = {*SELECTING, "section", "schema_only", "data_only", "disable_triggers", "enable_row_security"}
    if _excludes_all_rows(flags):
        limiting.update(EXCLUDING_ROWS)
    return {name: value for name, value in flags.items() if name not in limiting}


def _omissions(flags: Mapping[str, Any]) -> list[str]:
    """Return a phrase for each thing that the flags leave out of a backup."""
    omissions = _pattern_phrases(flags, EXCLUDING)
    if flags.get("large_objects") is False:
        omissions.append("large objects")
    omissions += [phrase for name, phrase in OMITTING.items() if flags.get(name) is True]
    # pg_dump ignores --no-owner for archives: they always record the owners.
    if flags.get("no_owner") is True and flags.get("format") == "plain":
        omissions.append("owners")
    return omissions


def _excludes_all_rows(flags: Mapping[str, Any]) -> bool:
    for name in EXCLUDING_ROWS:
        if any(pattern in MATCH_ALL for pattern in _items(flags, name)):
            return True
    return False


def _items(flags: Mapping[str, Any], name: str) -> list[str]:
    value = flags.get(name)
    return [str(item) for item in value] if isinstance(value, list | tuple) else []


def _pattern_phrases(flags: Mapping[str, Any], nouns: Mapping[str, str]) -> list[str]:
    return [f"{noun} {', '.join(items)}" for name, noun in nouns.items() if (items := _items(flags, name))]
