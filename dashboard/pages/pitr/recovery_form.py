"""The recovery form, and the safe choices with which it is filled in."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from typing import Any

from django import forms
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils import timezone

from dashboard.pages.common import formats
from dashboard.pages.common.base import current_user
from dashboard.pages.common.option_form import initial_values, submitted_values
from dashboard.pages.common.option_labels import (
    RECOVERY_MODE_LABEL,
    RECOVERY_MODES,
    TARGET_NAME_LABEL,
    with_labels,
)
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.pitr.time_form import PointInTimeForm, typed_time
from dashboard.pages.restore.forms import (
    DatabaseChoice,
    DatabaseNameField,
    RestoreOptionsForm,
    hidden_fields,
)
from jobs.models import Database, PitrServer, RecoveryPoint, RestoreJob
from jobs.pitr.points.recovery_points import tables_at
from jobs.pitr.recovery.enqueue import RecoveryOrder
from jobs.pitr.servers import databases_on, default_targets, name_on_server
from jobs.requests.build import build_recovery, read_choices
from jobs.restore.check import dated_name
from jobs.target.names import MAX_NAME_BYTES
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.postgres.restore.options import RESTORE_FIELDS
from schedules.cron.zones import get_zone

TABLES, NEW, REPLACE, EMPTY = "existing", "new", "replace", "empty"
OPTIONS = frozenset(field.name for field in RESTORE_FIELDS) - {"source_database"}


class RecoveryOptionsForm(RestoreOptionsForm):
    """A restore's options. The page shows `RecoveryForm`'s own field for the tables."""

    placed_elsewhere = frozenset({"tables", "missing_roles", "advance_sequences"})

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, only=OPTIONS, **kwargs)
        self.fields["tables"].label = "Tables"

    def _with_labels(self, message: str) -> str:
        return with_labels(message, "recovery")


class RecoveryForm(PointInTimeForm):
    """A form for recovering to just before `point`, or to a typed time if that is None.

    `options` is a second form on the same page.
    """

    server: PitrServer

    before = forms.CharField(required=False, widget=forms.HiddenInput)
    # Browsers omit cleared checkboxes, so without this a request with no options would turn them all off.
    has_options = forms.BooleanField(required=False, initial=True, widget=forms.HiddenInput)
    mode = forms.ChoiceField(
        label=RECOVERY_MODE_LABEL, choices=list(RECOVERY_MODES.items()), widget=forms.RadioSelect
    )
    tables = forms.CharField(
        label="Tables",
        required=False,
        widget=forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 2}),
        help_text="One name or pattern per line, such as public.orders.",
    )
    database = DatabaseChoice(
        Database.objects.none(),
        label="Database",
        empty_label="Select a database",
        help_text="The recovery writes with this database's server and credentials.",
    )
    name = DatabaseNameField(
        label=TARGET_NAME_LABEL,
        required=False,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="Leave blank to use the database above. For a new database, pgbr generates a name.",
    )

    def __init__(
        self, request: HttpRequest, server: PitrServer, point: RecoveryPoint | None, *args: Any, **kwargs: Any
    ) -> None:
        super().__init__(request, server, *args, **kwargs)
        self.point = point
        if point is not None:
            del self.fields["at"], self.fields["timezone"]
            self.fields["source_database"].required = False  # The point knows its database by OID.
        field = self.fields["database"]
        assert isinstance(field, DatabaseChoice)  # noqa: S101
        field.queryset = Database.objects.select_related("user").order_by("name")
        field.viewer_id = current_user(request).pk
        self.options = RecoveryOptionsForm(
            self._option_data() if self.is_bound else None, initial=self.initial
        )

    def _option_data(self) -> dict[str, Any]:
        sent = submitted_values(RecoveryOptionsForm(self.data))
        if not self.data.get("has_options"):
            defaults = {bound.name: bound.value() for bound in RecoveryOptionsForm()}
            sent = defaults | {name: value for name, value in sent.items() if name in self.data}
        return sent if self.data.get("mode") == TABLES else sent | {"tables": ""}

    def is_valid(self) -> bool:
        return all([super().is_valid(), self.options.is_valid()])

    def clean_tables(self) -> str:
        tables: str = self.cleaned_data["tables"]
        others = ("schemas", "clean", "data_only", "section")  # These also work in an existing database.
        if self.cleaned_data.get("mode") == TABLES and not (tables or any(map(self.data.get, others))):
            raise ValidationError("Enter at least one table, or recover the whole database.")
        return tables

    @property
    def is_advanced_open(self) -> bool:
        return self.options.is_customized_beyond(self.options.placed_elsewhere)

    @property
    def moment(self) -> datetime:
        """The target time of a valid form, in the time zone that was entered, or else the viewer's."""
        if self.point is not None:
            return formats.to_local_time(self.point.time)
        at: datetime = self.cleaned_data["at"].at
        return at.astimezone(get_zone(self.cleaned_data["timezone"]))

    def order(self) -> RecoveryOrder:
        """Return the request of a valid form. May raise `USER_ERRORS`."""
        values = self.cleaned_data
        source, mode = values["source_database"], values["mode"]
        name = values["name"] or (name_at(source, self.moment) if mode == NEW else None)
        return build_recovery(
            self.server,
            values["database"],
            read_choices(name, mode, self.options.cleaned_data["given"], keys=values["private_key"]),
            named=self.server.name,
            source_database=source or None,
            moment=values.get("at"),
            before=self.point.public_id if self.point else None,
            by=current_user(self.request),
            notify=partial(messages.info, self.request),
        )

    def shown_values(self) -> dict[str, Any]:
        """Return the submitted or initial values of both forms, without the private key."""
        return {
            bound.name: bound.value() for bound in (*self.options, *self) if bound.name != "private_key"
        } | {"has_options": True}

    def confirmed_values(self, order: RecoveryOrder) -> list[tuple[str, Any]]:
        """Return the names and values that the confirmation page of a checked order submits again.

        The time has its offset, so that it cannot be read as another moment than the one that was shown.
        """
        values = self.shown_values()
        if not self.point:
            values["at"] = self.moment.isoformat(sep=" ")
        if not values["mode"]:
            values |= {"mode": order.mode, "name": order.target_name if order.mode == NEW else ""}
        return hidden_fields(values)


def initial_for_time(server: PitrServer, database: Database | None, at: datetime | None) -> dict[str, Any]:
    """Return the choices for a typed time. It is unknown what was lost, so nothing is overwritten."""
    source = name_on_server(database) if database else ""
    if server.is_standby and database in databases_on(server):
        database = next(iter(default_targets(server, source)), None)
    return {
        "at": f"{formats.to_local_time(at):%Y-%m-%d %H:%M:%S}" if at else "",
        "timezone": timezone.get_current_timezone_name(),
        "source_database": source,
        "mode": NEW,
        "database": database.pk if database else None,
    }


def initial_for_point(server: PitrServer, point: RecoveryPoint) -> dict[str, Any]:
    """Return the choices that bring back what was lost and change the least.

    Dropped or truncated tables go back into their database, and a dropped database gets its name back.
    A table of unknown name can only be found in a new database.
    """
    source = point.database_name
    tables = [name_pattern(*each) for each in tables_at(point)]
    registered = default_targets(server, source)
    connection = None if server.is_standby else server.database_id
    is_database = not point.relation_oid
    return {
        "before": point.public_id,
        "source_database": source,
        "mode": TABLES if tables else NEW,
        "tables": "\n".join(tables),
        "database": registered[0].pk if registered else connection,
        "name": source if is_database or (tables and not registered) else "",
    }


def initial_like(job: RestoreJob, source: str, at: datetime | None) -> dict[str, Any]:
    """Return the choices of an earlier recovery of the database `source`."""
    is_default_name = job.mode != NEW and job.database and name_on_server(job.database) == job.target_name
    return initial_values(RESTORE_FIELDS, job.flags) | {
        "before": job.recovery_record.before,
        "at": typed_time(at),
        "timezone": timezone.get_current_timezone_name(),
        "source_database": source,
        "mode": job.mode,
        "database": job.database_id,
        "name": "" if is_default_name else job.target_name,
    }


def name_at(source: str, moment: datetime) -> str:
    """Return a name for a recovered copy, such as "shop_2026_01_31_140530"."""
    clock = f"_{moment:%H%M%S}"
    return dated_name(source[: MAX_NAME_BYTES - len("_2026_01_31") - len(clock)], moment) + clock
