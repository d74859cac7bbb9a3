"""The form that asks for what the user knows of a row."""

from __future__ import annotations

from functools import cached_property
from typing import Any

from django import forms
from django.http import HttpRequest
from django.utils import timezone

from dashboard.pages.common.option_labels import HISTORY_LABELS
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.pitr.time_form import OptionalKeyForm, has_wal_without_key, optional_text_field
from jobs.errors import InvalidValue, ServiceError, as_invalid_value
from jobs.models import CatalogNames, Database, PitrServer
from jobs.pitr.points.catalog_names import DatabaseNames
from jobs.pitr.recovery.latest import resolve_bound
from jobs.pitr.servers import name_on_server
from jobs.repair.engine.model.report import KINDS
from jobs.requests.row_history import read_query
from jobs.row_history.enqueue import HistoryOrder
from jobs.row_history.query import DEFAULT_LIMIT
from pgbr.postgres.client.undo_names import is_undo_table
from pgbr.postgres.dumpfiles.patterns import name_pattern

MAX_SUGGESTED_TABLES = 2000
FOLDED = ("until", "where", "where_new", "columns", "only", "limit")


def _lines(flag: str, help_text: str) -> forms.CharField:
    widget = forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 2})
    return forms.CharField(
        label=HISTORY_LABELS[flag], required=False, strip=False, widget=widget, help_text=help_text
    )


class HistoryForm(OptionalKeyForm):
    """`known_column` and `known_value` add a condition to `where`. Times are in the viewer's time zone."""

    search = optional_text_field(HISTORY_LABELS["search"], placeholder="a name, a title or any other text")
    table = optional_text_field(HISTORY_LABELS["table"], list="history-tables", placeholder="all tables")
    known_column = optional_text_field("Column", list="history-columns", placeholder="such as id or name")
    known_value = optional_text_field("Value", placeholder="its exact value")
    since = optional_text_field(HISTORY_LABELS["since"], placeholder="24 hours ago")
    until = optional_text_field(HISTORY_LABELS["until"], placeholder="now")
    where = _lines(
        "where", "Conditions on the row before or after a change, one per line: total>100, note is null."
    )
    where_new = _lines("where-new", "Conditions on the row after a change, one per line: plan=free.")
    columns = _lines("column", "Only updates that changed one of these columns, one per line.")
    only = forms.MultipleChoiceField(
        label=HISTORY_LABELS["only"],
        required=False,
        choices=[(kind, f"{kind.capitalize()} rows") for kind in KINDS],
        widget=forms.CheckboxSelectMultiple,
    )
    limit = forms.IntegerField(
        label=HISTORY_LABELS["limit"],
        required=False,
        min_value=1,
        help_text=f"The values of this many changes are kept. Default: {DEFAULT_LIMIT:,}.",
    )

    def __init__(
        self, request: HttpRequest, server: PitrServer, database: Database, *args: Any, **kwargs: Any
    ) -> None:
        # The form shares a page with the search for transactions, which has fields of the same names.
        kwargs["auto_id"] = "history_%s"
        super().__init__(request, *args, **kwargs)
        self.server, self.database = server, database

    def criteria(self) -> list[forms.BoundField]:
        return [self[name] for name in ("table", "known_column", "known_value", "since")]

    def is_unfolded(self) -> bool:
        return any(self[name].value() for name in FOLDED)

    def may_need_key(self) -> bool:
        return has_wal_without_key(self.server)

    @cached_property
    def suggestions(self) -> list[tuple[str, str]]:
        """The tables that streaming has recorded, each with its columns as lines."""
        rows = CatalogNames.objects.filter(server=self.server, database_name=name_on_server(self.database))
        oid = rows.exclude(read_at=None).order_by("read_at").values_list("database_oid", flat=True).last()
        known = DatabaseNames(self.server, oid or 0).known
        found = []
        for table_oid, columns in known.columns.items():
            table = known.tables.get(table_oid)
            if table is None or table.gone_lsn or table.schema_oid not in known.schemas:
                continue
            if not is_undo_table(known.schemas[table.schema_oid], table.name):
                names = [name_pattern(column.name) for column in columns if not column.dropped_by]
                found.append((name_pattern(known.schemas[table.schema_oid], table.name), "\n".join(names)))
        return sorted(found)[:MAX_SUGGESTED_TABLES]

    def order(self) -> HistoryOrder:
        """Return the order of a valid form. Raises `InvalidValue`."""
        values = self.cleaned_data
        given = {"only": values["only"], "limit": values["limit"] or DEFAULT_LIMIT}
        for name in ("where", "where_new", "columns"):
            given[name] = [line for line in values[name].splitlines() if line.strip()]
        column, value = values["known_column"], values["known_value"]
        if column and value:
            given["where"].insert(0, f"{column}={value}")
        elif column or value:
            missing = "known_value" if column else "known_column"
            raise InvalidValue(missing, "Enter both a column and its value, or neither to see all rows.")
        zone = timezone.get_current_timezone()
        for name in ("since", "until"):
            if values[name]:
                with as_invalid_value(name, ServiceError):
                    given[name] = resolve_bound(self.server, values[name], zone, is_end=name == "until")
        query = read_query(
            values["table"], search=values["search"], inserted_apart=True, match_underscores=True, **given
        )
        return HistoryOrder(self.server, self.database, query, values["private_key"])

    def field_of(self, error: Exception) -> str | None:
        """Return the name of the field that a service's error is about, if there is one."""
        if not isinstance(error, InvalidValue) or error.field not in self.fields:
            return None
        # The condition may have come from the column and the value instead.
        return None if error.field == "where" and self.cleaned_data["known_column"] else error.field
