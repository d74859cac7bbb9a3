"""The page that confirms Switch over, after a migration, restore or recovery."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect

from dashboard.pages.common.base import OwnedAdmin, current_user
from dashboard.pages.common.views import USER_ERRORS, render_page, report_errors
from jobs.models import MigrationJob
from jobs.pitr.moved_databases import server_left_by
from jobs.runtime.summaries import is_access_report
from jobs.switch_over.operations import Login, RoleRefused, check_switch_over, switch_over
from jobs.target.undo_state import TargetJob


def switch_over_page(owner: OwnedAdmin[Any], request: HttpRequest, row: TargetJob) -> HttpResponseBase:
    by, back = current_user(request), owner.detail_url(row)
    if request.method == "POST":
        with report_errors(request):
            return _switch(request, row, back)
    plan, refusal, role_refusal = None, "", ""
    try:
        try:
            plan = check_switch_over(row.pk, by=by)
        except RoleRefused as error:  # The role has no password that the user could correct.
            role_refusal = str(error)
            plan = check_switch_over(row.pk, by=by, login=Login(uses_target_role=True))
    except USER_ERRORS as error:
        refusal = str(error)
    title = f"Switch over {plan.database.name}" if plan else "Switch over"
    context = {"plan": plan, "refusal": refusal, "role_refusal": role_refusal, "back": back}
    return render_page(owner, request, "restore/switch_over.html", title, **context)


def _switch(request: HttpRequest, row: TargetJob, back: str) -> HttpResponseBase:
    by, form = current_user(request), request.POST
    login = Login(form.get("password", ""), uses_target_role="use_target_role" in form)
    done = switch_over(row.pk, by=by, ignore_writes="ignore_writes" in form, login=login)
    is_migration = isinstance(row, MigrationJob)
    if not is_migration and by.is_superuser and server_left_by(done.database):
        messages.success(request, f"{done.result} Next, enable point-in-time recovery for it below.")
    else:
        messages.success(request, done.result)
    if done.may_lose_writes:
        messages.warning(request, done.writes["message"])
    for warning in done.warnings:
        if not is_access_report(warning):  # The job's page shows those.
            messages.warning(request, warning)
    # Both pages offer point-in-time recovery, in place of `done.notes`.
    if is_migration:
        return redirect(back)
    return redirect("admin:jobs_database_overview", done.database.pk)
