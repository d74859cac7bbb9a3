"""The page that shows the contents of a backup or upload as a tree for selecting tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar
from uuid import UUID

from django.http import HttpRequest, HttpResponseBase
from django.utils import timezone

from jobs.admin.base import OwnedAdmin, account
from jobs.admin.pages import REFUSALS, page
from jobs.admin.restore_source import Source
from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.archive.tree import SchemaNode, TableNode, tree
from jobs.restoring import contents_of
from jobs.restoring.orders import LONGEST_NAME
from jobs.waiting import awaited

MOST_OPEN = 50
# The limit per page for tables, for schemas and for other objects, each. A search finds the remaining tables.
MOST_SHOWN = 2000
MOST_NAMED = 50  # The number of index, constraint and trigger names in a table's tooltip.

Thing = TypeVar("Thing")


@dataclass(frozen=True)
class Leaf:
    """A table in the tree.

    `pattern` selects the table. It is empty if the table's name cannot be submitted in a form.
    """

    node: TableNode
    pattern: str
    is_chosen: bool

    @property
    def brings(self) -> str:
        """Summarize the table's dependent objects, such as "3 indexes, 1 trigger"."""
        node = self.node
        counts = (
            (node.indexes, "index", "indexes"),
            (node.constraints, "constraint", "constraints"),
            (node.triggers, "trigger", "triggers"),
        )
        return ", ".join(counted(len(names), one, many) for names, one, many in counts if names)

    @property
    def names(self) -> str:
        node = self.node
        return ", ".join((*node.indexes, *node.constraints, *node.triggers)[:MOST_NAMED])


@dataclass(frozen=True)
class Branch:
    """A schema in the tree.

    `names` lists the objects that cannot be selected individually, as pairs like ("2 views", names).
    """

    node: SchemaNode
    pattern: str
    tables: list[Leaf]
    names: list[tuple[str, Sequence[str]]]
    is_open: bool
    is_chosen: bool

    @property
    def bytes(self) -> int | None:
        known = [table.bytes for table in self.node.tables if table.bytes is not None]
        return sum(known) if known else None


@dataclass(frozen=True)
class Sought:
    """The search text and the current selection, which must be preserved across searches."""

    text: str
    tables: tuple[str, ...]
    schemas: tuple[str, ...]

    @classmethod
    def of(cls, request: HttpRequest) -> Sought:
        """Read `?q=`, or the form fields `q`, `tables` and `schemas`. An `all` field clears the search."""
        sent = request.POST if request.method == "POST" else request.GET
        text = "" if "all" in sent else sent.get("q", "").strip()
        return cls(text, tuple(request.POST.getlist("tables")), tuple(request.POST.getlist("schemas")))

    def elsewhere(self, branches: Sequence[Branch]) -> Iterator[tuple[str, str]]:
        """Yield (field, pattern) for each selected schema or table that is not on the page."""
        shown = {branch.pattern for branch in branches}
        yield from (("schemas", pattern) for pattern in self.schemas if pattern not in shown)
        shown = {leaf.pattern for branch in branches for leaf in branch.tables}
        yield from (("tables", pattern) for pattern in self.tables if pattern not in shown)


class Room:
    """The remaining number of lines of one kind that fit on a page."""

    def __init__(self) -> None:
        self.left = MOST_SHOWN
        self.short = False

    def take(self, found: Sequence[Thing]) -> Sequence[Thing]:
        """Return as many items as still fit, and set `short` if any were left out."""
        taken = found[: self.left]
        self.left -= len(taken)
        self.short = self.short or len(taken) < len(found)
        return taken


def browse(owner: OwnedAdmin[Any], request: HttpRequest, object_id: UUID) -> HttpResponseBase:
    """Show the contents of the backup or upload `object_id`. The `q` parameter filters the tables."""
    source = Source(owner.find(request, object_id))
    sought = Sought.of(request)
    shown: dict[str, Any] = {"source": source, "sought": sought.text, "scratch": scratch_name(source.name)}
    by = account(request)
    try:
        with awaited(by, "Looking into it") as control:
            shown |= _shown(contents_of(source.row, by=by, stop=control.stopped), sought)
    except REFUSALS as error:
        shown["failure"] = str(error)
    return page(owner, request, "browse/contents.html", f"Contents of {source.name}", **shown)


def quoted(name: str) -> str:
    """Quote a name as a pattern that matches only that name, or return "" if a form cannot hold it."""
    if not name or not name.isprintable() or len(name) > LONGEST_NAME:
        return ""
    doubled = name.replace('"', '""')
    return f'"{doubled}"'


def counted(count: int, one: str, many: str) -> str:
    return f"{count} {one if count == 1 else many}"


def scratch_name(name: str) -> str:
    """Return a database name like "shop_picked_20260102", truncated to PostgreSQL's identifier limit."""
    suffix = f"_picked_{timezone.now():%Y%m%d}"
    base = "".join(letter for letter in name if letter.isprintable())
    return base.encode()[: LONGEST_NAME - len(suffix)].decode(errors="ignore") + suffix


def _shown(contents: Contents, sought: Sought) -> dict[str, Any]:
    branches = [_branch(node, sought) for node in tree(contents)]
    if sought.text:
        branches = [branch for branch in branches if branch.tables]
    tables, names = Room(), Room()
    schemas = branches[:MOST_SHOWN]
    for branch in schemas:
        branch.tables[:] = tables.take(branch.tables)
        branch.names[:] = [(kind, names.take(found)) for kind, found in branch.names]
    cut = tables.short or len(schemas) < len(branches)
    chosen = list(sought.elsewhere(schemas))
    count = MOST_SHOWN - tables.left
    return {"contents": contents, "branches": schemas, "count": count, "cut": cut, "chosen": chosen}


def _branch(node: SchemaNode, sought: Sought) -> Branch:
    schema = quoted(node.name)
    tables = [
        _leaf(table, schema, sought)
        for table in node.tables
        if sought.text.lower() in f"{node.name}.{table.name}".lower()
    ]
    kinds = (
        (node.views, "view", "views"),
        (node.functions, "function", "functions"),
        (node.sequences, "sequence", "sequences"),
        (node.types, "type", "types"),
        (node.others, "other object", "other objects"),
    )
    names: list[tuple[str, Sequence[str]]] = [
        (counted(len(found), one, many), found) for found, one, many in kinds if found
    ]
    return Branch(
        node,
        schema,
        tables,
        [] if sought.text else names,
        is_open=bool(sought.text) or len(node.tables) <= MOST_OPEN,
        is_chosen=schema in sought.schemas,
    )


def _leaf(table: TableNode, schema: str, sought: Sought) -> Leaf:
    pattern = f"{schema}.{quoted(table.name)}" if schema and quoted(table.name) else ""
    return Leaf(table, pattern, bool(pattern) and pattern in sought.tables)
