"""The transactions that a server's pages list, and the form that searches for others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from urllib.parse import urlencode

from django import forms
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.urls import reverse
from django.utils import timezone

from dashboard.pages.common.base import current_user
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import USER_ERRORS
from dashboard.pages.pitr.chart import Event
from dashboard.pages.pitr.time_form import PointInTimeForm, optional_text_field
from jobs.alarms.incidents import has_columns_again
from jobs.errors import InvalidValue, ServiceError
from jobs.models import PitrServer, RecoveryPoint
from jobs.pitr.transactions.runs import TransactionRun
from jobs.pitr.transactions.search import DEFAULT_LIMIT, MAX_LIMIT, Listing, Query, list_transactions
from jobs.pitr.transactions.summary import (
    DEFINITIONS_STAY,
    REWRITE_REMEDY,
    VERBS,
    DroppedColumn,
    TableCounts,
    Transaction,
)
from jobs.pitr.wal.large_transactions import LARGE_ROWS, large_transactions
from jobs.pitr.windows import Chain, is_recoverable
from jobs.repair.engine.repeats import Revert, reverted_transactions
from jobs.runtime.request_limits import interactive_call
from jobs.times import parse_bound
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import pluralize

SHOWN_OF_EACH_KIND = 5
CRITERIA = ("table", "since", "until", "min_rows")


@dataclass(frozen=True)
class TransactionRow:
    """A transaction or a run, and the URLs of its repairs, which it has only if a window contains it.

    `revertible` has the transactions that can be selected. One of pgbr's own has its job's Undo instead.
    `columns` has a URL for each dropped column, unless a revert does more, and `rewritten` for each
    rewritten table. `reverted_url` leads to the repair that has reverted it.
    """

    run: TransactionRun
    revertible: Sequence[Transaction] = ()
    revert_url: str = ""
    columns: Sequence[tuple[DroppedColumn, str]] = ()
    rewritten: Sequence[tuple[TableCounts, str]] = ()
    reverted_url: str = ""
    is_partly_reverted: bool = False

    @property
    def url(self) -> str:
        repairs = [url for _, url in (*self.columns, *self.rewritten)]
        return repairs[0] if repairs else self.revert_url

    @property
    def title(self) -> str:
        if self.run.is_single:
            return self.run.first.summary
        return f"{len(self.run.transactions):,} transactions: {self.run.summary}"

    @property
    def notes(self) -> list[str]:
        notes = self.run.warnings
        if self.rewritten:
            notes.append(f"{REWRITE_REMEDY}.")
        if self.revert_url and self.rewritten:
            notes.append(DEFINITIONS_STAY)
        if 0 < len(self.revertible) < len(self.run.transactions):
            notes.append(
                f"Only {len(self.revertible):,} of them can be selected. The others were already reverted, "
                "or are outside the recovery window."
            )
        return notes

    @property
    def ids(self) -> str:
        return ",".join(str(each.id) for each in self.revertible)

    @property
    def members(self) -> str:
        """The time and size of each of `ids`, separated by semicolons, for the script that opens a run."""
        zone = timezone.get_current_timezone()
        labels = []
        for each in self.revertible:
            clock = each.time.astimezone(zone).time().isoformat("milliseconds")
            labels.append(f"{clock}, {pluralize(each.rows, 'row')}")
        return ";".join(labels)

    @property
    def event(self) -> Event:
        each = self.run.first
        only_inserts = not each.altered_tables and all(table.rows == table.inserted for table in each.tables)
        return Event(
            each.time, each.summary, self.url, "transaction", is_routine=only_inserts or each.by_pgbr
        )


def notable_transactions(server: PitrServer) -> list[TransactionRun]:
    """Return a few large transactions of each kind, newest first, so that routine ones hide no accident."""
    rows = large_transactions(server).order_by("-time")
    losses = rows.filter(lost_rows__gt=0)
    kinds = [rows, losses, losses.order_by("-lost_rows", "-time"), rows.filter(is_drastic=True)]
    kinds.append(rows.filter(is_drastic=True).exclude(dropped_columns=[]))
    kinds.append(rows.filter(tables__contains=[dict.fromkeys(VERBS, 0)]))  # rewrites
    found = {row for kind in kinds for row in kind[:SHOWN_OF_EACH_KIND]}
    newest = sorted(found, key=lambda row: row.time, reverse=True)
    return [TransactionRun([Transaction.from_row(row)]) for row in newest]


def transaction_rows(
    server: PitrServer, chains: list[Chain], runs: Sequence[TransactionRun]
) -> list[TransactionRow]:
    reverted = reverted_transactions(server)
    return [_row(server, chains, run, reverted) for run in runs]


def needs_selection(rows: Sequence[TransactionRow]) -> bool:
    """Return whether a list needs checkboxes. A single transaction has a button of its own."""
    revertible = [row for row in rows if row.revertible]
    return len(revertible) > 1 or any(not row.run.is_single for row in revertible)


def _row(
    server: PitrServer, chains: list[Chain], run: TransactionRun, reverted: Mapping[str, Revert]
) -> TransactionRow:
    remaining = [each for each in run.transactions if str(each.id) not in reverted]
    if not remaining:
        url = reverse("admin:jobs_restorejob_change", args=[reverted[str(run.last.id)].job_id])
        is_partial = any(reverted[str(each.id)].is_partial for each in run.transactions)
        return TransactionRow(run, reverted_url=url, is_partly_reverted=is_partial)
    # A run is too short to span a gap between windows, so checking its ends usually suffices.
    if not (_is_in_window(chains, run.first) and _is_in_window(chains, run.last)):
        remaining = [each for each in remaining if _is_in_window(chains, each)]
    if not remaining or run.first.by_pgbr:
        return TransactionRow(run)
    if not run.is_single:
        return TransactionRow(run, remaining)
    return _single_row(server, run)


def _is_in_window(chains: list[Chain], transaction: Transaction) -> bool:
    position = RecoveryPoint(timeline=transaction.id.timeline, stop_lsn=transaction.id.commit_lsn)
    return is_recoverable(chains, position)


def _single_row(server: PitrServer, run: TransactionRun) -> TransactionRow:
    def url(**query: object) -> str:
        return f"{reverse('repair-new')}?{urlencode({'server': server.pk, **query})}"

    each = run.first
    source = {"at": each.just_before.isoformat(), "source_database": each.database_name}
    columns = [
        (column, url(**source, table=name_pattern(column.schema, column.table), column=column.column))
        for column in each.dropped_columns
    ]
    if each.rows or has_columns_again(server, each):
        columns = []
    rewritten = [
        (table, url(**source, table=name_pattern(table.schema, table.table))) for table in each.rewritten
    ]
    if rewritten and not (each.rows or each.dropped_columns or each.truncated):  # It has nothing to revert.
        return TransactionRow(run, rewritten=rewritten)
    return TransactionRow(run, [each], url(transaction=each.id), columns, rewritten)


def _of_database(listing: Listing, name: str) -> Listing:
    """Return the newest runs that may be in the database `name`, or in any database if that is blank."""
    runs = [run for run in listing.runs if not name or run.first.database_name in (name, "")]
    if len(runs) <= DEFAULT_LIMIT:
        return Listing(runs, listing.notices, listing.has_more)
    notice = f"Only the newest {DEFAULT_LIMIT} lines are listed. End the period earlier for older ones."
    return Listing(runs[:DEFAULT_LIMIT], [*listing.notices, notice], has_more=True)


class SearchForm(PointInTimeForm):
    """A form for a search of the stored WAL. Times are in the viewer's time zone."""

    server: PitrServer

    source_database = optional_text_field("Database", placeholder="All databases")  # type: ignore[assignment]
    table = optional_text_field("Table", placeholder="All tables")
    since = optional_text_field("From", placeholder="24 hours ago")
    until = optional_text_field("To", placeholder="now")
    min_rows = forms.IntegerField(label="Minimum rows", required=False, initial=1, min_value=1)
    only = forms.MultipleChoiceField(
        label="Only transactions that",
        required=False,
        choices=[(verb, f"{verb} rows") for verb in VERBS],
        widget=forms.CheckboxSelectMultiple,
    )

    def __init__(self, request: HttpRequest, server: PitrServer, *args: Any, **kwargs: Any) -> None:
        super().__init__(request, server, *args, **kwargs)
        del self.fields["at"], self.fields["timezone"]
        self.fields["private_key"].help_text = (
            "The WAL is encrypted with a key that pgbr does not store. It is needed to search by table, or "
            f"for fewer than {LARGE_ROWS} rows."
        )

    def criteria(self) -> list[forms.BoundField]:
        return [self[name] for name in ("source_database", *CRITERIA)]

    def clean_source_database(self) -> str:
        name: str = self.cleaned_data["source_database"]
        known = self.known_databases()
        if name and known and name not in known:
            raise ValidationError("The server has no database with this name. Leave it blank to search all.")
        return name

    def clean_min_rows(self) -> int:
        return self.cleaned_data["min_rows"] or 1

    def clean_since(self) -> datetime | None:
        return self._time("since")

    def clean_until(self) -> datetime | None:
        return self._time("until")

    def search(self) -> Listing | None:
        """Return the result, or None after adding the reason to the form."""
        if not self.is_valid():
            return None
        values = {name: self.cleaned_data[name] for name in (*CRITERIA, "only")}
        try:
            query = Query(**values, keys=self.cleaned_data["private_key"], fold=True, limit=MAX_LIMIT)
            with interactive_call(current_user(self.request), "The search") as control:
                listing = list_transactions(self.server, query, control)
            return _of_database(listing, self.cleaned_data["source_database"])
        except USER_ERRORS as error:
            self.add_error(error.field if isinstance(error, InvalidValue) else None, with_labels(str(error)))
            return None

    def _time(self, name: str) -> datetime | None:
        text = self.cleaned_data[name]
        if not text:
            return None
        try:
            return parse_bound(text, timezone.get_current_timezone(), is_end=name == "until")
        except ServiceError as error:
            raise ValidationError(str(error)) from error
