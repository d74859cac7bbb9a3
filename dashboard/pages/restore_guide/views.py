"""The page that asks what happened to a database and, with `?what=`, shows the proposals.

With `?after=`, it leads to the next way after that job has failed.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from django import forms
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect
from django.urls import reverse

from dashboard.pages.common.base import current_user, requested_row, visible_row
from dashboard.pages.common.secret_inputs import WriteOnlyInput
from dashboard.pages.common.views import USER_ERRORS, render_site_page
from dashboard.pages.databases.forms import EXAMPLE_URL, ConnectionFields
from dashboard.pages.pitr.transactions import SearchForm
from dashboard.pages.pitr.views import form_page
from dashboard.pages.restore_guide.checks import Checker, Verdict
from dashboard.pages.restore_guide.links import form_url
from dashboard.pages.row_history.forms import HistoryForm
from jobs.access.roles import Role, has_role, visible_to
from jobs.errors import ServiceError
from jobs.guide.advice import advise
from jobs.guide.failures import question_after
from jobs.guide.proposal import Proposal, Situation
from jobs.models import Database, RestoreJob
from jobs.pitr.servers import name_on_server
from jobs.requests.row_history import history_server
from jobs.switch_over.replacement import add_replacement

MAX_STEPS = 100
HINTS = {
    Situation.ROWS: "A wrong DELETE or UPDATE, or a dropped column. Later writes are kept.",
    Situation.TABLE: "DROP TABLE or TRUNCATE. Other tables are not changed.",
    Situation.DATABASE: "A bad deployment, corruption or DROP DATABASE. All tables go back in time.",
    Situation.SERVER: "The database is restored on another server.",
    Situation.COPY: "A new database, for a test or to look at old data. The original is not changed.",
}


class NewServerForm(ConnectionFields):
    url = forms.CharField(
        label="URL of the new server",
        widget=WriteOnlyInput({"placeholder": EXAMPLE_URL}),
        help_text="Its role should be allowed to create databases and roles. It is stored encrypted.",
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.fields = {name: self.fields[name] for name in ("url", "dbname")}
        self.fields[
            "dbname"
        ].help_text = "It is created if it is missing. Leave blank for the one in the URL."


@form_page
def guide_page(request: HttpRequest, database_id: UUID) -> HttpResponseBase:
    by = current_user(request)
    database = get_object_or_404(visible_to(by, Database.objects.select_related("user")), pk=database_id)
    if failed := requested_row(request, "after", RestoreJob):
        situation, incident = question_after(failed)
        return redirect(
            f"{request.path}?{urlencode({'what': situation, 'incident': incident, 'next_way': 1})}"
        )
    if request.GET.get("what") not in Situation.values:
        return _render_question(request, database)
    situation = Situation(request.GET["what"])
    if situation != Situation.SERVER:
        return _render_proposals(request, database, situation)
    data = request.POST if request.method == "POST" else None
    form = NewServerForm(data, initial={"dbname": name_on_server(database)})
    if form.is_valid():
        try:
            added = add_replacement(database, form.submitted_url("", database.user), by=by)
            return redirect(
                f"{reverse('restore-guide', args=[database.pk])}?what={situation}&target={added.pk}"
            )
        except USER_ERRORS as error:
            form.add_error("url", str(error))
    targets = visible_to(by, Database.objects.filter(user_id=database.user_id))
    return _render_proposals(
        request,
        database,
        situation,
        visible_row(request, targets, request.GET.get("target", "")),
        invalid=form.is_bound,
        form=form if has_role(by, Role.ADMIN) else None,
        targets=targets.values("pk", "name"),
    )


def _render_question(request: HttpRequest, database: Database) -> HttpResponseBase:
    context: dict[str, Any] = {"database": database, "hints": HINTS.items()}
    with suppress(ServiceError):  # The database has no WAL, or the user may not read it.
        server = history_server(database, by=current_user(request))
        context["history_form"] = HistoryForm(request, server, database)
    return render_site_page(request, "restore_guide/ask.html", f"Restore {database.name}", **context)


def _render_proposals(
    request: HttpRequest,
    database: Database,
    situation: Situation,
    replacement: Database | None = None,
    **context: Any,
) -> HttpResponseBase:
    advice = advise(database, situation, by=current_user(request), incident=request.GET.get("incident", ""))
    is_lost = situation == Situation.SERVER
    target = replacement if is_lost else advice.target

    def url_of(proposal: Proposal) -> str:
        return form_url(proposal, database, advice.server, target, creates_roles=is_lost) if target else ""

    recommended = advice.recommended
    verdicts: dict[int, Verdict] = {}
    if recommended and target and recommended.job != "search":
        checker = Checker(
            database, advice.server, target, current_user(request), is_lost, "next_way" in request.GET
        )
        recommended, verdicts = checker.first_that_passes(advice.proposals)
        context["none_passes"] = recommended is None
    proposals: list[tuple[Any, ...]] = []
    for place, each in enumerate(advice.proposals):
        steps = []
        for step in each.steps[:MAX_STEPS]:
            steps.append((step, url_of(replace(each, point=None, time=step.just_before.isoformat()))))
        shown = (each, url_of(each), steps, verdicts.get(place))
        proposals.insert(0 if each is recommended else place, shown)
    context["is_next_way"] = recommended is not None and recommended is not advice.recommended
    if advice.server:
        initial = {"source_database": name_on_server(database)}
        context["search_form"] = SearchForm(request, advice.server, initial=initial)
    if advice.server and situation == Situation.ROWS and not advice.tables:
        context["history_form"] = form = HistoryForm(request, advice.server, database)
        # Unless pgbr has noticed the mistake, the page starts with the question about a row.
        if advice.recommended is None or advice.recommended.job == "search":
            recommended = None
            form.fields["search"].widget.attrs["autofocus"] = True
    return render_site_page(
        request,
        "restore_guide/proposals.html",
        f"Restore {database.name}",
        database=database,
        situation=situation,
        target=target,
        proposals=proposals,
        recommended=recommended,
        notes=advice.notes,
        server=advice.server,
        major=advice.major,
        tables=advice.tables,
        backups=advice.backups,
        **context,
    )
