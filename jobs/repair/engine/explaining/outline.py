"""Arrange a repair's tables as people think of them: parents first, and each row known by a title."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from functools import cache

from jobs.repair.engine.model.conventions import DJANGO_TABLE, is_log_name, names_writer, title_columns
from jobs.repair.engine.model.report import KINDS, TableOutline
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import qualified
from jobs.repair.engine.tables.column_types import INTEGER_BITS
from jobs.repair.engine.tables.links import Key, LinkedTable, Links, read_linked_tables
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.patterns import name_pattern

# ruff: noqa: S608  names are quoted, and no statement contains a value

PLAIN_COLLATIONS = ("", ' COLLATE "default"')  # These give way to that of a parent's key.


def outline_of(tables: Sequence[Staged], links: Links, deleted_soon: Mapping[int, int]) -> list[TableOutline]:
    """Return the tables with parents before their children. Call this after the selections."""
    children: dict[int, set[int]] = defaultdict(set)
    parent_columns: dict[int, str] = {}
    for child, parent in links.among({staged.live.table.oid for staged in tables}):
        if child.table == parent.table:
            parent_columns.setdefault(child.table, child.columns[0])
        else:
            children[parent.table].add(child.table)
    reach = {staged.index: _descendants(staged.live.table.oid, children) for staged in tables}
    ordered = sorted(tables, key=lambda one: _listing_rank(one, len(reach[one.index])))
    lead = min(ordered, key=lambda one: _lead_rank(one, len(reach[one.index]) > 1), default=None)
    if lead:  # Only its own parents precede it.
        ordered.sort(key=lambda one: lead.live.table.oid not in reach[one.index])
    linked = {parent.table for child, parent in links.references if child.table != parent.table}
    linked.update(*children.values())
    django_schemas = set()
    for schema, _, name in (one.rpartition(".") for one in links.names.values()):
        if name == DJANGO_TABLE:
            django_schemas.add(schema)
    outline = []
    for staged in ordered:
        oid = staged.live.table.oid
        is_minor = staged is not lead and oid not in linked and not title_columns(tuple(staged.texts))
        outline.append(
            TableOutline(
                staged.live.name,
                name_pattern(*staged.live.table.key),
                staged.bookkeeping,
                lead_kind=_main_kind(staged) if staged is lead else "",
                parent_column=parent_columns.get(oid, ""),
                deleted_at_once=deleted_soon.get(oid, 0) if is_minor else 0,
                prefix=_prefix(staged, django_schemas),
                is_log=is_log_name(staged.live.table.name),
            )
        )
    return outline


def _prefix(staged: Staged, django_schemas: set[str]) -> str:
    application, underscore, model = staged.live.table.name.partition("_")
    return application + underscore if model and staged.live.table.schema in django_schemas else ""


def _descendants(oid: int, children: dict[int, set[int]]) -> set[int]:
    """Return a table and those that refer to it, directly or not."""
    reached = {oid}
    pending = [oid]
    while pending:
        found = children[pending.pop()] - reached
        reached |= found
        pending += found
    return reached


def _listing_rank(staged: Staged, descendants: int) -> tuple[int, bool, int, str]:
    """A table has more descendants than any of its children, unless they refer to each other."""
    kind = _main_kind(staged)
    return -descendants, not _has_title(staged), KINDS.index(kind) if kind else len(KINDS), staged.live.name


def _has_title(staged: Staged) -> bool:
    return bool(staged.titles)


def _main_kind(staged: Staged) -> str:
    """Return the first of `KINDS` that the table has, apart from updates of only bookkeeping, or ""."""
    kinds = staged.kinds - {"updated"}
    if staged.missing or set(staged.changed) - set(staged.bookkeeping):
        kinds.add("updated")
    return next((kind for kind in KINDS if kind in kinds), "")


def _lead_rank(staged: Staged, has_changed_children: bool) -> tuple[bool, ...]:
    """Rank a table as the subject of the repair. A parent whose counts follow its children is not that."""
    kind = _main_kind(staged)
    totals = set(staged.numbers) - set(staged.row_ids)
    only_follows = set(staged.changed) <= {*totals, *staged.times, *staged.bookkeeping}
    is_follower = kind == "updated" and has_changed_children and only_follows
    has_title = _has_title(staged)
    is_candidate = has_title and not is_follower
    is_log = is_log_name(staged.live.table.name)
    return not kind, is_log, not is_candidate and kind != "deleted", not has_title, kind == "inserted"


def borrow_titles(session: Session, tables: Sequence[Staged], links: Links) -> None:
    """Set `parent_titles`, so that a row without a title, such as a price, is known by its product's."""
    by_oid = {staged.live.table.oid: staged for staged in tables}
    references = []
    for child, parent in links.references:
        is_plain = len(child.columns) == 1 and not names_writer(child.columns[0])
        if is_plain and child.table in by_oid and child.table != parent.table:
            references.append((child, parent))
    ways = Counter((child.table, parent.table) for child, parent in references)
    parents = read_linked_tables(session, {parent.table for _, parent in references})
    queries = BoundedQueries(session)
    is_free = cache(lambda source: queries.fetch(f"SELECT FROM {source} LIMIT 0") is not None)
    for child, parent in sorted(references, key=lambda pair: (pair[1].table not in by_oid, pair[0].columns)):
        staged = by_oid[child.table]
        table = parents.get(parent.table)
        if parent.table in by_oid and by_oid[parent.table].distrusts_keys:
            continue  # The live parent may only have taken the key of the row's own.
        # Of an order's customer and its approver, pgbr cannot tell whom people know it by.
        if table and ways[child.table, parent.table] == 1:
            query = _title_query(staged, child, table, parent)
            if query and is_free(table.source):
                staged.parent_titles.append(query)


def _title_query(staged: Staged, child: Key, table: LinkedTable, parent: Key) -> str:
    """Return a subquery for the title of the parent of the row p, or "" if it has none or could fail."""
    titles = qualified("x", title_columns(tuple(table.texts)))
    column = next((one for one in staged.columns if one.name == child.columns[0]), None)
    if not (titles and table.is_readable and column and column.collate in PLAIN_COLLATIONS):
        return ""
    both = {column.base_type, table.types.get(parent.columns[0])}
    if not (both <= INTEGER_BITS.keys() or both in ({"uuid"}, {"text"})):
        return ""
    (referring,) = qualified("p", child.columns)
    (key,) = qualified("x", parent.columns)
    title = ", ".join(f"NULLIF({text}::text COLLATE \"C\", '')" for text in titles)
    is_another_row = staged.reused_key_conditions.get(parent.table, "false")
    return f"""(SELECT COALESCE({title}) FROM {table.source} x
        WHERE {key} = {referring} AND ({is_another_row}) IS NOT TRUE LIMIT 1)"""
