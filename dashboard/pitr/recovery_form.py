"""The recovery form, and the safe choices with which it is filled in."""

from __future__ import annotations

import re
from datetime import datetime
from functools import partial
from typing import Any

from django import forms
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils import timezone

from dashboard.pitr.time_form import PointInTimeForm
from jobs.admin.common import formats
from jobs.admin.common.base import current_user
from jobs.admin.common.option_labels import (
    MISSING_ROLES_CHOICES,
    RECOVERY_MODE_LABEL,
    RECOVERY_MODES,
    TARGET_NAME_LABEL,
)
from jobs.admin.common.secret_inputs import NO_AUTOFILL_ATTRS
from jobs.admin.restores.forms import DatabaseChoice, DatabaseNameField
from jobs.crypto.fernet import CannotDecrypt
from jobs.databases.conninfo import conninfo_for
from jobs.models import Database, PitrServer, RecoveryPoint
from jobs.orders.build import build_recovery, read_choices
from jobs.pgtools.errors import InvalidConninfo
from jobs.pitr.own_points import user_points
from jobs.pitr.recovery.enqueue import RecoveryOrder
from jobs.pitr.servers import databases_on
from jobs.restore.check import dated_name
from jobs.restore.target.names import MAX_NAME_BYTES
from jobs.util.text import quote_identifier
from schedules.cron.zones import get_zone

TABLES, NEW, REPLACE, EMPTY = "existing", "new", "replace", "empty"
PLAIN_NAME = re.compile(r"[a-z_][a-z0-9_]*")


class RecoveryForm(PointInTimeForm):
    """A form for recovering to just before `point`, or to a typed time if that is None."""

    server: PitrServer

    before = forms.CharField(required=False, widget=forms.HiddenInput)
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
    missing_roles = forms.ChoiceField(
        label="Missing roles",
        required=False,
        choices=list(MISSING_ROLES_CHOICES.items()),
        help_text="To make the application work on a server that lacks its roles, choose Create. It copies "
        "the logins and groups that had rights in the database at that time, with their passwords.",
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

    def clean_tables(self) -> list[str]:
        if self.cleaned_data.get("mode") != TABLES:
            return []
        if tables := [line.strip() for line in self.cleaned_data["tables"].splitlines() if line.strip()]:
            return tables
        raise ValidationError("Enter at least one table, or recover the whole database.")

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
        name = values["name"] or (_name_at(source, self.moment) if mode == NEW else None)
        flags = {"tables": values["tables"]} if mode == TABLES else {}
        if values["missing_roles"] not in ("", "refuse"):
            flags["missing_roles"] = values["missing_roles"]
        return build_recovery(
            self.server,
            values["database"],
            read_choices(name, mode, flags, keys=values["private_key"]),
            named=self.server.name,
            source_database=source or None,
            moment=values.get("at"),
            before=self.point.public_id if self.point else None,
            by=current_user(self.request),
            notify=partial(messages.info, self.request),
        )

    def confirmed_values(self) -> dict[str, str]:
        """Return the values that the confirmation page submits again, without the private key.

        The time has its offset, so that it cannot be read as another moment than the one that was shown.
        """
        values = {name: self.data.get(name, "") for name in self.fields if name != "private_key"}
        return values if self.point else values | {"at": self.moment.isoformat(sep=" ")}


def initial_for_time(database: Database | None, at: datetime | None) -> dict[str, Any]:
    """Return the choices for a typed time. It is unknown what was lost, so nothing is overwritten."""
    return {
        "at": f"{formats.to_local_time(at):%Y-%m-%d %H:%M:%S}" if at else "",
        "timezone": timezone.get_current_timezone_name(),
        "source_database": name_on_server(database) if database else "",
        "mode": NEW,
        "database": database.pk if database else None,
    }


def initial_for_point(server: PitrServer, point: RecoveryPoint) -> dict[str, Any]:
    """Return the choices that bring back what was lost and change the least.

    Dropped or truncated tables go back into their database, and a dropped database gets its name back.
    A table of unknown name can only be found in a new database.
    """
    source, tables = point.database_name, _tables_at(point)
    registered = [each for each in databases_on(server) if name_on_server(each) == source]
    registered.sort(key=lambda each: (each.pk != server.database_id, each.user_id != server.user_id))
    is_database = not point.relation_oid
    return {
        "before": point.public_id,
        "source_database": source,
        "mode": TABLES if tables else NEW,
        "tables": "\n".join(tables),
        "database": registered[0].pk if registered else server.database_id,
        "name": source if is_database or (tables and not registered) else "",
    }


def name_on_server(database: Database) -> str:
    """Return a registered database's name in PostgreSQL, or "" if its connection is unusable."""
    try:
        return conninfo_for(database).dbname
    except (CannotDecrypt, InvalidConninfo):
        return ""


def _tables_at(point: RecoveryPoint) -> list[str]:
    """Return patterns for the tables that the point's transaction hit, such as with TRUNCATE CASCADE."""
    if not point.table_name:
        return []
    same = user_points(point.server).filter(
        timeline=point.timeline,
        stop_lsn=point.stop_lsn,
        database_oid=point.database_oid,
    )
    others = same.exclude(table_name="").exclude(pk=point.pk).order_by("schema_name", "table_name")
    return [table_pattern(each.schema_name, each.table_name) for each in (point, *others)]


def table_pattern(schema: str, table: str) -> str:
    """Return the pattern, as in psql, that matches only this table."""
    return ".".join(
        name if PLAIN_NAME.fullmatch(name) else quote_identifier(name) for name in (schema, table)
    )


def _name_at(source: str, moment: datetime) -> str:
    """Return a name for a recovered copy, such as "shop_2026_01_31_140530"."""
    clock = f"_{moment:%H%M%S}"
    return dated_name(source[: MAX_NAME_BYTES - len("_2026_01_31") - len(clock)], moment) + clock
