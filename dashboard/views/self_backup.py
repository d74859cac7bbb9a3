"""The view that schedules backups of the metadata database."""

from __future__ import annotations

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.views.decorators.http import require_POST

from jobs.admin.common.base import current_user
from schedules import self_backup
from schedules.admin.pages import DETAIL_VIEW, USER_ERRORS


@require_POST
def enable_self_backup(request: HttpRequest) -> HttpResponseBase:
    try:
        schedule = self_backup.ensure_schedule(by=current_user(request))
    except USER_ERRORS as error:
        messages.error(request, str(error))
        return redirect("admin:index")
    message = (
        "pgbr's own database is backed up from now on. Keep ENCRYPTION_KEY elsewhere: it is in no backup."
    )
    messages.success(request, message)
    return redirect(DETAIL_VIEW, schedule.pk)
