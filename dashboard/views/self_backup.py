"""The view that schedules backups of the metadata database."""

from __future__ import annotations

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.views.decorators.http import require_POST

from jobs.admin.base import account
from schedules import self_backup
from schedules.admin.pages import DETAIL, REFUSALS


@require_POST
def add(request: HttpRequest) -> HttpResponseBase:
    try:
        schedule = self_backup.add(by=account(request))
    except REFUSALS as error:
        messages.error(request, str(error))
        return redirect("admin:index")
    said = "pgbr's own database is backed up from now on. Keep ENCRYPTION_KEY elsewhere: it is in no backup."
    messages.success(request, said)
    return redirect(DETAIL, schedule.pk)
