"""The page that takes a provider's clones and, with `?request=`, waits for their preview."""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from django import forms
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect

from dashboard.pages.common.base import current_user
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.secret_inputs import WriteOnlyInput
from dashboard.pages.common.views import USER_ERRORS, render_site_page
from dashboard.pages.databases.forms import EXAMPLE_URL
from dashboard.pages.pitr.time_form import OptionalKeyForm
from dashboard.pages.pitr.views import form_page
from jobs.access.roles import visible_to
from jobs.errors import InvalidValue, NotFound
from jobs.history.listing import find_job
from jobs.metadata.sql import sanitize_text
from jobs.models import Database
from pgbr.postgres.client.connection.user_input import read_connection
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.text import uuid_or_none
from schedules.clones.check import BILLING, check_clones, needs_key
from schedules.clones.steps import KEEP_DAYS, find_clone_repair, start_dumps

REFRESH_SECONDS = 3


class ClonesForm(OptionalKeyForm):
    tables = forms.CharField(
        widget=forms.Textarea({"rows": 2, "spellcheck": "false"}),
        help_text="One per line. Each is dumped completely, with its partitions.",
    )
    before_url = forms.CharField(
        label="URL of the clone from before the mistake",
        widget=WriteOnlyInput({"placeholder": EXAMPLE_URL, "autofocus": True}),
        help_text="The live database's SSH tunnel applies, as do its TLS settings if this has no sslmode.",
    )
    after_url = forms.CharField(
        label="URL of a clone from just after it (optional)",
        required=False,
        widget=WriteOnlyInput(),
        help_text="With it, later edits are kept. Without it, the preview lists every change up to now.",
    )
    confirm_order = forms.BooleanField(
        label="The first clone is the earlier one",
        required=False,
        help_text="Required for two clones. pgbr cannot tell which time a clone shows.",
    )
    ca_certificate = forms.CharField(
        label="CA certificate (optional)",
        required=False,
        widget=forms.Textarea({"rows": 2, "spellcheck": "false"}),
        help_text="In PEM format, if a clone has another CA than the live database. Include each clone's CA.",
    )

    def clean_tables(self) -> list[str]:
        return [line.strip() for line in self.cleaned_data["tables"].splitlines() if line.strip()]

    def clean_before_url(self) -> str:
        return _as_url(self.cleaned_data["before_url"])

    def clean_after_url(self) -> str:
        return _as_url(self.cleaned_data["after_url"])


def _as_url(text: str) -> str:
    try:
        return read_connection(text).url
    except InvalidConninfo as error:
        raise forms.ValidationError(str(error)) from error


@form_page
def clones_page(request: HttpRequest, database_id: UUID) -> HttpResponseBase:
    by = current_user(request)
    database = get_object_or_404(visible_to(by, Database.objects.select_related("user")), pk=database_id)
    if "request" in request.GET:
        return _wait_for_preview(request, database)
    initial = {"tables": sanitize_text("\n".join(request.GET.getlist("table")))}
    form = ClonesForm(request, request.POST if request.method == "POST" else None, initial=initial)
    if form.is_valid():
        values = form.cleaned_data
        try:
            order = check_clones(
                database,
                values["tables"],
                values["before_url"],
                values["after_url"],
                is_order_confirmed=values["confirm_order"],
                keys=values["private_key"],
                ca_certificate=values["ca_certificate"],
                by=by,
            )
            return redirect(f"{request.path}?request={start_dumps(order, by=by).id}")
        except USER_ERRORS as error:
            name = error.field if isinstance(error, InvalidValue) else ""
            form.add_error(name if name in form.fields else None, with_labels(str(error)))
    return _render(
        request, "clones", database, invalid=form.is_bound, form=form, asks_key=needs_key(database)
    )


def _wait_for_preview(request: HttpRequest, database: Database) -> HttpResponseBase:
    by, request_id = current_user(request), uuid_or_none(request.GET["request"])
    try:
        found = find_clone_repair(by, request_id) if request_id else None
    except NotFound:
        found = None
    if found is None or found.database_id != database.id:
        raise Http404("There is no such repair from clones.")
    if found.preview_id:
        return redirect("admin:jobs_restorejob_change", found.preview_id)
    dumps = []
    for dump_id in found.dump_ids:
        with suppress(NotFound):  # A user has deleted it.
            dumps.append(find_job(by, dump_id))
    again = urlencode({"table": found.tables}, doseq=True)
    response = _render(request, "clones_waiting", database, dumps=dumps, error=found.error, again=again)
    if not found.error:
        response["Refresh"] = REFRESH_SECONDS
    return response


def _render(request: HttpRequest, page: str, database: Database, **context: Any) -> HttpResponseBase:
    title = f"Repair {database.name} from a provider's copy"
    return render_site_page(
        request,
        f"restore_guide/{page}.html",
        title,
        database=database,
        billing=BILLING,
        days=KEEP_DAYS,
        **context,
    )
