"""The page that lists a preview's rows or its transactions, each with a checkbox.

The ticks last across pages and searches in a hidden field, until the user previews them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import dataclass
from itertools import chain
from typing import Any

from django.core.paginator import Paginator
from django.http import QueryDict

from jobs.models import RestoreJob
from jobs.models.records import RepairRecord
from jobs.repair.checks.permissions import masked_rows
from jobs.repair.engine.model.headline import short_name
from jobs.repair.engine.model.row_list import ListedRow, RowList
from pgbr.util.text import join_names, pluralize

PAGE_SIZE = 50
ROWS_OF_TRANSACTION = 3


@dataclass(frozen=True)
class Item:
    """A row or a transaction. It `follows` if the preview has left it out together with something else."""

    id: str
    rows: list[ListedRow]
    more: int
    is_ticked: bool
    follows: bool


class RowChoice:
    """`left_out` has the IDs that are unticked after the posted `data`, on all pages."""

    def __init__(self, row: RestoreJob, data: QueryDict, *, by_transaction: bool) -> None:
        self._repair = row.repair_record
        self._by_transaction = by_transaction and len(self._repair.read_transactions) > 1
        self.noun = "transaction" if self._by_transaction else "row"
        self.search = data.get("search", "")
        is_same_search = self.search == data.get("searched", "")
        self._page = data.get("page", data.get("shown_page")) if is_same_search else None
        earlier = data.get("left_out", "").split() if "left_out" in data else self._repair.leave_out
        ticked = set(data.getlist("revert"))
        unticked = dict.fromkeys([*earlier, *data.get("shown", "").split()])
        self.left_out = [one for one in unticked if one not in ticked]
        self._ticks_all = data.get("all")

    def context(self, listed: RowList, found: list[ListedRow]) -> dict[str, Any]:
        """Return the template's context, given the rows that the search has found."""
        rows_by_id = {one.id: [one] for one in found}
        if self._by_transaction:
            rows_by_id = self._transactions(listed, found)
        self._tick_all(rows_by_id)
        page = Paginator(list(rows_by_id), PAGE_SIZE).get_page(self._page)
        tables = {one.table_id: short_name(one.table) for one in listed.rows}
        if self._by_transaction or (len(tables) == 1 and tables.keys().isdisjoint(self.left_out)):
            tables = {}
        return {
            "choice": self,
            "page": page,
            "items": self._items({one: rows_by_id[one] for one in page}),
            "tables": tables,
            "shown": " ".join([*tables, *page]),
            "notice": listed.notice,
            "may_read_again": self._by_transaction and not listed.separable,
        }

    def _tick_all(self, ids: Collection[str]) -> None:
        if self._ticks_all == "tick":
            self.left_out = [one for one in self.left_out if one not in ids]
        elif self._ticks_all == "untick":
            self.left_out = list(dict.fromkeys([*self.left_out, *ids]))

    def _transactions(self, listed: RowList, found: list[ListedRow]) -> dict[str, list[ListedRow]]:
        """Return the transactions in their order, each with its rows that were found."""
        rows = defaultdict(list)
        for row in found:
            rows[row.transaction].append(row)
        is_searched = len(found) < len(listed.rows)
        return {one: rows[one] for one in self._repair.read_transactions if rows[one] or not is_searched}

    def _items(self, rows_by_id: dict[str, list[ListedRow]]) -> list[Item]:
        shown = chain.from_iterable(rows[:ROWS_OF_TRANSACTION] for rows in rows_by_id.values())
        masked = {row.id: row for row in masked_rows(shown)}
        previewed = set(self._repair.leave_out)
        left_out = set(self.left_out)
        items = []
        for item_id, rows in rows_by_id.items():
            first = [masked[row.id] for row in rows[:ROWS_OF_TRANSACTION]]
            follows = not self._by_transaction and rows[0].is_left_out and item_id not in previewed
            items.append(Item(item_id, first, len(rows) - len(first), item_id not in left_out, follows))
        return items


def describe_left_out(repair: RepairRecord) -> str:
    """Return a phrase such as "3 rows and 1 transaction", or "". Parts have separate checkboxes."""
    parts = {part["id"] for part in repair.result.get("parts", ())}
    nouns = ("table", "row", "transaction")  # by the number of dashes in an ID
    counts = Counter(nouns[one.count("-")] for one in repair.leave_out if one not in parts)
    return join_names([pluralize(count, noun) for noun, count in counts.items()])
