"""Warnings about objects that a selection from an archive needs but does not include."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Set

from jobs.pgtools.archive.entry import Entry
from jobs.pgtools.archive.relations import Relations
from jobs.pgtools.archive.toc import Toc

# Comments and privileges of missing objects are not worth a warning.
UNREPORTED_KINDS = frozenset({"COMMENT", "ACL", "SECURITY LABEL", "DEFAULT ACL", "STATISTICS DATA"})
INDEXES = frozenset({"INDEX", "CONSTRAINT"})
MAX_WARNINGS = 50
MAX_NAMES_SHOWN = 3


def describe_missing(toc: Toc, relations: Relations, ids: Set[int], left_out: Set[int]) -> list[str]:
    """Return warnings about the objects that a partial restore omits, or needs but does not include.

    After `MAX_WARNINGS` warnings, one last sentence gives the number of remaining ones.
    """
    found = [*_omission_warnings(toc, relations, left_out), *_dependency_warnings(toc, relations, ids)]
    more = len(found) - MAX_WARNINGS
    return found if more <= 0 else [*found[:MAX_WARNINGS], f"And {more} more."]


def describe_entry(entry: Entry) -> str:
    """Return an entry's kind and qualified name, such as "table public.orders"."""
    name = f"{entry.schema}.{entry.name}" if entry.schema else entry.name
    return f"{entry.kind.lower()} {name}"


def _omission_warnings(toc: Toc, relations: Relations, left_out: Set[int]) -> Iterator[str]:
    for entry in toc.entries:
        if entry.dump_id not in left_out:
            continue
        key = relations.of.get(entry.dump_id, ("", ""))
        table = ".".join(key)
        if entry.kind == "FK CONSTRAINT":
            constraint = entry.name.removeprefix(key[1]).strip()
            yield (
                f"The foreign key {constraint} of table {table} is left out: the table it refers to"
                " is not chosen."
            )
        elif entry.kind == "TABLE ATTACH":
            whole = ".".join(relations.parent.get((entry.schema, entry.name), ("", "")))
            yield f"Table {table} comes as a table of its own: {whole}, whose partition it is, is not chosen."
        elif entry.kind == "SEQUENCE" and (entry.schema, entry.name) in relations.identities:
            yield f"Sequence {table} is left out: it is a part of a table that is not chosen."


def _dependency_warnings(toc: Toc, relations: Relations, ids: Set[int]) -> Iterator[str]:
    by: dict[int, list[Entry]] = defaultdict(list)
    for entry in toc.entries:
        if entry.dump_id in ids and entry.kind not in UNREPORTED_KINDS:
            for dump_id in entry.depends_on:
                need = None if dump_id in ids else toc.by_id.get(dump_id)
                if (
                    need
                    and need.kind not in UNREPORTED_KINDS
                    and not _is_optional_dependency(entry, need, relations)
                ):
                    by[dump_id].append(entry)
    for dump_id, entries in by.items():
        names = ", ".join(describe_entry(entry) for entry in entries[:MAX_NAMES_SHOWN])
        more = f" and {len(entries) - MAX_NAMES_SHOWN} more" if len(entries) > MAX_NAMES_SHOWN else ""
        verb = "needs" if len(entries) == 1 else "need"
        subject = _capitalize_first(describe_entry(toc.by_id[dump_id]))
        yield f"{subject} is not chosen; {names}{more} {verb} it."


def _is_optional_dependency(entry: Entry, need: Entry, relations: Relations) -> bool:
    """Return whether `entry` can be restored without its dependency `need`.

    Partitions, their indexes and owned sequences are created separately and attached later.
    """
    if entry.kind in INDEXES:
        return need.kind in INDEXES
    key, table = (entry.schema, entry.name), relations.of.get(need.dump_id)
    if entry.kind == "SEQUENCE":
        return key not in relations.identities and table == relations.table.get(key)
    return (
        entry.kind in {"TABLE", "FOREIGN TABLE"} and table is not None and table == relations.parent.get(key)
    )


def _capitalize_first(text: str) -> str:
    return text[:1].upper() + text[1:]
