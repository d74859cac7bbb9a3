"""Helpers for admin views: rendering, actions on selected rows and empty lists."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from itertools import islice
from typing import Any

from django.conf import settings
from django.contrib import messages
from django.contrib.admin import site
from django.contrib.admin.options import ModelAdmin
from django.db.models import Model, QuerySet
from django.forms import ModelChoiceField, ModelForm
from django.http import Http404, HttpRequest, HttpResponseBase
from django.template.response import TemplateResponse
from django.urls import reverse

from dashboard.pages.common.option_labels import with_labels
from jobs.access.audit import describe_changes
from jobs.access.destructive import one_message
from jobs.services import ServiceError
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.errors import PgToolsError
from pgbr.storage.base import StoreError
from pgbr.util.text import valid_uuids

MAX_ACTION_ROWS = 500  # Rows are processed one at a time while the user waits.
MAX_TESTED_ROWS = 20  # Each test of a database or storage can take as long as a network timeout.
# Exceptions whose message is suitable for showing to the user.
USER_ERRORS = (ServiceError, PgToolsError, StoreError, CannotDecrypt)

View = Callable[..., HttpResponseBase]

EMPTY_LIST_MESSAGES = {
    "database": "No databases yet. Add a database to back it up.",
    "backupjob": "No backups yet. Open a database and click Back up now, or add a schedule.",
    "schedule": "No schedules yet. Add a schedule to run backups automatically.",
    "restorejob": "No restores yet. Open a backup or an upload and click Restore.",
    "migrationjob": "No migrations yet. A migration copies one database into another.",
    "upload": "No uploads yet. Upload a dump to restore from it.",
    "storage": "No storages yet. Add a directory, an S3 bucket, an SFTP server or an Azure container.",
    "notificationtarget": "No notification channels yet. Add one to be notified when a backup fails.",
    "queuedjob": "No jobs are queued, and none have run recently.",
    "workerprocess": f"No workers are running. Start one with: {command('runworker')}",
    "user": "No users yet.",
}


def render_site_page(
    request: HttpRequest, template: str, title: str, *, invalid: bool = False, **context: Any
) -> TemplateResponse:
    """Render a template with the admin site's context. The status is 400 if the input was `invalid`."""
    shared = site.each_context(request) | {"title": title}
    return TemplateResponse(request, template, shared | context, status=400 if invalid else 200)


def render_page(
    owner: ModelAdmin[Any], request: HttpRequest, template: str, title: str, **context: Any
) -> TemplateResponse:
    """Call `render_site_page` for a page that belongs to a model's admin."""
    return render_site_page(request, template, title, opts=owner.opts, **context)


@contextmanager
def report_errors(request: HttpRequest) -> Iterator[None]:
    """Catch any of `USER_ERRORS` and show it to the user as an error message."""
    try:
        yield
    except USER_ERRORS as error:
        messages.error(request, with_labels(str(error)))


def remember_dismissal(response: HttpResponseBase, cookie: str, duration: timedelta, path: str = "/") -> None:
    """Set the cookie that hides a dismissed notice in this browser, on the pages under `path`."""
    response.set_cookie(
        cookie,
        "dismissed",
        max_age=duration,
        path=path,
        secure=settings.SESSION_COOKIE_SECURE,
        httponly=True,
        samesite="Lax",
    )


def ids_url(view: str, rows: QuerySet[Any]) -> str:
    """Return the URL of `view` with the ids of the rows in `?ids=a,b`."""
    ids = ",".join(str(pk) for pk in rows.values_list("pk", flat=True))
    return f"{reverse(view)}?ids={ids}"


def filter_by_ids(
    request: HttpRequest, rows: QuerySet[Any], count: Callable[[QuerySet[Any]], int] = len
) -> QuerySet[Any]:
    """Filter a queryset to the ids in the request's `?ids=a,b`. Raise Http404 if one is missing.

    Malformed ids are ignored. The default `count` loads the rows. Pass `QuerySet.count` if they are not
    needed in memory.
    """
    ids = valid_uuids(request.GET.get("ids", "").split(","))
    rows = rows.filter(pk__in=ids)
    if not ids or count(rows) != len(ids):
        raise Http404(f"Not all of these {rows.model._meta.verbose_name_plural} exist.")
    return rows


def apply_to_rows(
    request: HttpRequest,
    rows: Iterable[Model],
    act: Callable[[Any], object],
    done: str,
    name_field: str = "",
    *,
    what: str = "job",
) -> int:
    """Run an admin action (`act`) on each selected row, and return the number of successes.

    The outcome is shown in messages, each failure with its reason. `done` is the past participle for the
    success message, such as "cancelled". `what` is the noun for a row, and `name_field` is the field that
    identifies it in an error message. Nothing is done if there are more than `MAX_ACTION_ROWS` rows.
    """
    count, limit = 0, MAX_ACTION_ROWS + 1
    found = list(rows[:limit] if isinstance(rows, QuerySet) else islice(rows, limit))
    if len(found) > MAX_ACTION_ROWS:
        messages.error(request, f"Nothing was done. Select at most {MAX_ACTION_ROWS} rows at a time.")
        return 0
    with one_message():
        for row in found:
            try:
                act(row)
            except USER_ERRORS as error:
                messages.error(request, f"{getattr(row, name_field) if name_field else row}: {error}")
            else:
                count += 1
    if count:
        messages.success(request, f"1 {what} {done}." if count == 1 else f"{count} {what}s {done}.")
    return count


def rows_to_test(request: HttpRequest, rows: QuerySet[Any]) -> QuerySet[Any]:
    """Return the first `MAX_TESTED_ROWS` selected rows, and warn the user if that leaves any out."""
    if (count := rows.count()) > MAX_TESTED_ROWS:
        notice = f"Only the first {MAX_TESTED_ROWS} of the {count:,} selected rows were tested."
        messages.warning(request, f"{notice} Select the others and test again.")
    return rows[:MAX_TESTED_ROWS]


def form_changes(form: ModelForm[Any], shown: Collection[str]) -> dict[str, Any]:
    """Return a valid form's changed fields for the audit log, with values only for those in `shown`."""
    old, new = dict(form.initial), dict(form.cleaned_data)
    for name, field in form.fields.items():
        if isinstance(field, ModelChoiceField) and field.queryset is not None and old.get(name):
            old[name] = field.queryset.filter(pk=old[name]).first() or old[name]
    return describe_changes(form.changed_data, old, new, shown=shown)
