"""The page that shows the contents of a backup or upload as a tree for selecting tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from django.http import HttpRequest, HttpResponseBase
from django.utils import timezone

from dashboard.pages.common.base import OwnedAdmin, current_user
from dashboard.pages.common.views import USER_ERRORS, render_page
from dashboard.pages.restore.source import SourceDisplay, SourceRow
from jobs.restore.check import read_contents
from jobs.runtime.request_limits import interactive_call
from jobs.target.names import MAX_NAME_BYTES
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.tree import SchemaNode, TableNode, build_tree
from pgbr.util.text import pluralize, quote_identifier

MAX_EXPANDED_TABLES = 50
# The limit per page for tables, for schemas and for other objects, each. A search finds the remaining tables.
MAX_SHOWN = 2000
MAX_TOOLTIP_NAMES = 50  # The number of index, constraint and trigger names in a table's tooltip.


@dataclass(frozen=True)
class TableEntry:
    """A table in the tree that shows a dump's contents.

    `pattern` selects the table for a restore. It is empty if the table's name cannot be submitted in a form.
    """

    node: TableNode
    pattern: str
    is_chosen: bool

    @property
    def dependents(self) -> str:
        """Summarize the table's dependent objects, such as "3 indexes, 1 trigger"."""
        node = self.node
        counts = (
            (node.indexes, "index", "indexes"),
            (node.constraints, "constraint", "constraints"),
            (node.triggers, "trigger", "triggers"),
        )
        return ", ".join(_format_count(len(names), one, many) for names, one, many in counts if names)

    @property
    def names(self) -> str:
        node = self.node
        return ", ".join((*node.indexes, *node.constraints, *node.triggers)[:MAX_TOOLTIP_NAMES])


@dataclass(frozen=True)
class SchemaEntry:
    """A schema in the tree that shows a dump's contents.

    `names` lists the objects that cannot be selected individually, as pairs like ("2 views", names).
    """

    node: SchemaNode
    pattern: str
    tables: list[TableEntry]
    names: list[tuple[str, Sequence[str]]]
    is_open: bool
    is_chosen: bool

    @property
    def bytes(self) -> int | None:
        known = [table.bytes for table in self.node.tables if table.bytes is not None]
        return sum(known) if known else None


@dataclass(frozen=True)
class ContentsQuery:
    """The search text and the selected tables and schemas on the page that shows a dump's contents.

    The selection must be preserved across searches.
    """

    text: str
    tables: tuple[str, ...]
    schemas: tuple[str, ...]

    @classmethod
    def from_request(cls, request: HttpRequest) -> ContentsQuery:
        """Read the search text and the selected tables and schemas from a request.

        They come from `?q=`, or from the form fields `q`, `tables` and `schemas`. An `all` field clears the
        search.
        """
        sent = request.POST if request.method == "POST" else request.GET
        text = "" if "all" in sent else sent.get("q", "").strip()
        return cls(text, tuple(request.POST.getlist("tables")), tuple(request.POST.getlist("schemas")))

    def hidden_selection(self, branches: Sequence[SchemaEntry]) -> Iterator[tuple[str, str]]:
        """Yield (field, pattern) for each selected schema or table that is not on the page."""
        shown = {branch.pattern for branch in branches}
        yield from (("schemas", pattern) for pattern in self.schemas if pattern not in shown)
        shown = {leaf.pattern for branch in branches for leaf in branch.tables}
        yield from (("tables", pattern) for pattern in self.tables if pattern not in shown)


class LineBudget:
    """A counter that limits how many tables or other objects the contents page lists."""

    def __init__(self) -> None:
        self.left = MAX_SHOWN
        self.short = False

    def take[Item](self, found: Sequence[Item]) -> Sequence[Item]:
        """Return the leading items that still fit on the page, and set `short` if any were left out."""
        taken = found[: self.left]
        self.left -= len(taken)
        self.short = self.short or len(taken) < len(found)
        return taken


def browse_contents(owner: OwnedAdmin[Any], request: HttpRequest, row: SourceRow) -> HttpResponseBase:
    """Show the contents of a backup or upload. The `q` parameter filters the tables."""
    source = SourceDisplay(row)
    query = ContentsQuery.from_request(request)
    shown: dict[str, Any] = {
        "source": source,
        "search": query.text,
        "suggested_name": suggest_database_name(source.name),
    }
    by = current_user(request)
    try:
        with interactive_call(by, "Reading the contents") as control:
            shown |= _tree_context(read_contents(source.row, by=by, stop=control.stopped), query)
    except USER_ERRORS as error:
        shown["failure"] = str(error)
    return render_page(owner, request, "restore/contents.html", f"Contents of {source.name}", **shown)


def quote_pattern(name: str) -> str:
    """Quote a table or schema name as a selection pattern that matches only that name.

    Return "" if the name cannot be submitted in a form.
    """
    if not name or not name.isprintable() or len(name) > MAX_NAME_BYTES:
        return ""
    return quote_identifier(name)


def _format_count(count: int, one: str, many: str) -> str:
    """Return a count with its noun, without the thousands separator."""
    return pluralize(count, one, many).replace(",", "")


def suggest_database_name(name: str) -> str:
    """Suggest a name like "shop_picked_20260102" for a new database to restore selected tables into.

    The name is truncated to PostgreSQL's identifier limit.
    """
    suffix = f"_picked_{timezone.now():%Y%m%d}"
    base = "".join(letter for letter in name if letter.isprintable())
    return base.encode()[: MAX_NAME_BYTES - len(suffix)].decode(errors="ignore") + suffix


def _tree_context(contents: Contents, query: ContentsQuery) -> dict[str, Any]:
    branches = [_schema_entry(node, query) for node in build_tree(contents)]
    if query.text:
        branches = [branch for branch in branches if branch.tables]
    tables, names = LineBudget(), LineBudget()
    schemas = branches[:MAX_SHOWN]
    for branch in schemas:
        branch.tables[:] = tables.take(branch.tables)
        branch.names[:] = [(kind, names.take(found)) for kind, found in branch.names]
    cut = tables.short or len(schemas) < len(branches)
    chosen = list(query.hidden_selection(schemas))
    count = MAX_SHOWN - tables.left
    return {"contents": contents, "branches": schemas, "count": count, "cut": cut, "chosen": chosen}


def _schema_entry(node: SchemaNode, query: ContentsQuery) -> SchemaEntry:
    schema = quote_pattern(node.name)
    tables = [
        _table_entry(table, schema, query)
        for table in node.tables
        if query.text.lower() in f"{node.name}.{table.name}".lower()
    ]
    kinds = (
        (node.views, "view", "views"),
        (node.functions, "function", "functions"),
        (node.sequences, "sequence", "sequences"),
        (node.types, "type", "types"),
        (node.others, "other object", "other objects"),
    )
    names: list[tuple[str, Sequence[str]]] = [
        (_format_count(len(found), one, many), found) for found, one, many in kinds if found
    ]
    is_open = bool(query.text) or len(node.tables) <= MAX_EXPANDED_TABLES
    return SchemaEntry(node, schema, tables, [] if query.text else names, is_open, schema in query.schemas)


def _table_entry(table: TableNode, schema: str, query: ContentsQuery) -> TableEntry:
    pattern = f"{schema}.{quote_pattern(table.name)}" if schema and quote_pattern(table.name) else ""
    return TableEntry(table, pattern, bool(pattern) and pattern in query.tables)
