"""Forms for a migration: its source, its target, and the pg_dump and pg_restore options."""

from __future__ import annotations

from typing import Any

from django import forms
from django.contrib import messages
from django.http import HttpRequest
from django.utils.html import format_html

from dashboard.pages.backups.forms import DumpForm
from dashboard.pages.common import secret_inputs
from dashboard.pages.common.base import current_user
from dashboard.pages.common.option_labels import STREAM, TRANSFER_LABEL, TRANSFER_METHODS
from dashboard.pages.common.secret_inputs import WriteOnlyInput
from dashboard.pages.databases.forms import EXAMPLE_URL
from dashboard.pages.restore.forms import DatabaseChoice, DestinationForm, with_values
from jobs.connections.conninfo import parse_connection
from jobs.models import Database
from jobs.services import visible_to
from pgbr.postgres.client.connection.user_input import read_connection
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.postgres.dump.options import FIELDS

# pgbr sets format, compression and jobs itself. The other options apply only to plain format or are passed to
# the restore instead.
EXCLUDED_DUMP_OPTIONS = frozenset({
    "format", "compress", "jobs", "clean", "if_exists", "create", "no_owner", "no_privileges",
    "disable_triggers",
})  # fmt: skip


class MigrationDumpForm(DumpForm):
    options = [field for field in FIELDS if field.name not in EXCLUDED_DUMP_OPTIONS]
    presets = {}
    sections = {"what": "Objects to dump", "how": "Dump behavior", "advanced": "Other dump options"}


class EndpointForm(forms.Form):
    """A form for the source or target of a migration: a registered database or a URL.

    `cleaned_data["end"]` holds the Database or the URL. The URL is write-only: it is stored in the session,
    and the page carries only a token that refers to it.
    """

    def __init__(self, request: HttpRequest, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.request = request
        user = current_user(request)
        self.fields["database"] = DatabaseChoice(
            visible_to(user, Database.objects.select_related("user").order_by("name")),
            viewer_id=user.pk,
            label="Database",
            required=False,
            empty_label="Other (enter a connection URL)",
        )
        self.fields["url"] = forms.CharField(
            label="Connection URL", required=False, widget=WriteOnlyInput({"placeholder": EXAMPLE_URL})
        )
        self.fields["kept"] = forms.CharField(required=False, widget=forms.HiddenInput)

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        database, typed = values.get("database"), str(values.get("url") or "").strip()
        if database is not None and typed:
            self.add_error("url", "Select a database or enter a URL, not both.")
        elif database is not None:
            values["end"] = database
        elif url := typed or secret_inputs.load_secret(self.request, values.get("kept") or ""):
            self._accept_url(url, values, is_new=bool(typed))
        elif "database" not in self.errors:
            self.add_error("database", "Select a database or enter a URL.")
        return values

    def url_help(self) -> str:
        """Return the URL field's help text, with the stored URL masked and escaped."""
        url = secret_inputs.load_secret(self.request, self["kept"].value() or "")
        try:
            masked = parse_connection(url, owner=current_user(self.request)).masked() if url else ""
        except InvalidConninfo:
            masked = ""
        if not masked:
            return "Only for a database that is not in the list. The URL is stored encrypted."
        return format_html("Current URL: <code>{}</code>. Leave this field blank to keep it.", masked)

    def _accept_url(self, url: str, values: dict[str, Any], *, is_new: bool) -> None:
        try:
            pasted = read_connection(url)
            url = pasted.url
            parse_connection(url, owner=current_user(self.request))
        except InvalidConninfo as error:
            self.add_error("url", str(error))
            return
        values["end"] = url
        for note in pasted.notes:
            messages.info(self.request, note)
        if is_new:
            token = secret_inputs.store_secret(self.request, url)
            self.data = with_values(self.data, {self.add_prefix("url"): "", self.add_prefix("kept"): token})


class MigrationTargetForm(EndpointForm, DestinationForm):
    way = forms.ChoiceField(
        label=TRANSFER_LABEL,
        choices=list(TRANSFER_METHODS.items()),
        widget=forms.RadioSelect,
        initial=STREAM,
        required=False,
    )
    field_order = ["database", "url", "kept", "mode", "name", "suggested", "way"]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.fields["name"].help_text += " It also does so if the database above is postgres."
