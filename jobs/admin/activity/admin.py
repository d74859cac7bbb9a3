"""The Activity page: a combined feed of jobs and audit events, and each event's detail page."""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import NoReverseMatch, URLPattern, path, reverse
from django.utils import timezone

from jobs.admin.activity import rows
from jobs.admin.activity.forms import FeedForm
from jobs.admin.activity.rows import FeedRow
from jobs.admin.common.base import ReadOnlyAdmin, current_user
from jobs.admin.common.bulk_delete import confirm_bulk_delete, selection_cutoff
from jobs.admin.common.filters import database_names
from jobs.admin.common.views import render_page
from jobs.history import feed
from jobs.history.feed import FeedCursor
from jobs.history.feed.selection import select_by_keys, select_matching
from jobs.models import ActivityEvent, BackupJob
from jobs.roles import Role, has_role
from jobs.services import visible_to

LIST_URL_NAME = "admin:jobs_activityevent_changelist"
PER_PAGE = 50
MAX_SELECTED = 500
NON_FILTER_PARAMS = ("older", "newer", "all", "asked", "chosen")  # Query parameters that are not filters.


@admin.register(ActivityEvent)
class ActivityAdmin(ReadOnlyAdmin[ActivityEvent]):
    page_title = "Activity"
    owner_field = ""
    list_select_related = False

    def filter_visible(self, request: HttpRequest, rows: QuerySet[ActivityEvent]) -> QuerySet[ActivityEvent]:
        user = current_user(request)
        return rows if user.is_superuser else rows.filter(owner_id=user.pk)

    def is_visible(self, request: HttpRequest, obj: ActivityEvent | None) -> bool:
        user = current_user(request)
        return obj is None or user.is_superuser or obj.owner_id == user.pk

    def get_urls(self) -> list[URLPattern]:
        delete = self.admin_site.admin_view(self.clear_view)
        return [path("clear/", delete, name="jobs_activityevent_clear"), *super().get_urls()]

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> Any:
        user, form = current_user(request), self._filter_form(request)
        filters = form.to_filters()
        after, before = (FeedCursor.parse(request.GET.get(name, "")) for name in ("older", "newer"))
        found = feed.read_page(user, filters, size=PER_PAGE, after=after, before=None if after else before)
        if before and not after and found.newer is None:
            # This is the newest page, so show the full first page, which receives live updates.
            return redirect(_list_url(request))
        lines = [FeedRow(entry, user.get_username()) for entry in found.entries]
        return render_page(
            self, request, "activityevent/change_list.html", "Activity",
            form=form, lines=lines, narrowed=form.has_filters(),
            first=after is None and before is None,
            older=_list_url(request, older=found.older) if found.older else "",
            newer=_list_url(request, newer=found.newer) if found.newer else "",
            top=_list_url(request),
            clear_all=reverse("admin:jobs_activityevent_clear") + _query_string(request, all="yes"),
            may_delete=has_role(user, Role.ADMIN),
            watches_others=user.is_superuser,
        )  # fmt: skip

    def clear_view(self, request: HttpRequest) -> HttpResponseBase:
        """Ask for confirmation, then delete entries from the activity feed.

        These are the selected entries (`?chosen=`) or all that match the filter (`?all=`).
        """
        user = current_user(request)
        keys = request.GET.getlist("chosen")[:MAX_SELECTED]
        if keys:
            return confirm_bulk_delete(self, request, select_by_keys(user, keys), back=_list_url(request))
        asked = selection_cutoff(request)
        if "all" not in request.GET:
            return redirect(LIST_URL_NAME)
        # Record a cutoff time, so that entries added while the user reads the confirmation are not deleted.
        if asked is None:
            return redirect(
                request.path + _query_string(request, all="yes", asked=timezone.now().isoformat())
            )
        chosen = select_matching(user, self._filter_form(request).to_filters(), until=asked)
        return confirm_bulk_delete(self, request, chosen, back=_list_url(request))

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> Any:
        event = self.get_or_404(request, object_id)
        user = current_user(request)
        title = rows.describe_event(event.action, event.object_type, event.object_name, event.username)
        return render_page(
            self, request, "activityevent/change_form.html", title,
            event=event, values=rows.changed_values(event.detail),
            details=[line for line in rows.event_details(event.detail) if line[0] != "changed"],
            url=_object_admin_url(user, event), shows_address=user.is_superuser or event.user_id == user.pk,
        )  # fmt: skip

    def _filter_form(self, request: HttpRequest) -> FeedForm:
        user = current_user(request)
        recent = visible_to(user, BackupJob.objects.all())
        return FeedForm(request.GET, viewer=user, names=database_names(user, recent))


def _query_string(request: HttpRequest, **more: Any) -> str:
    """Return a query string with the request's non-empty filters and the extra parameters."""
    given = request.GET.copy()
    for name in NON_FILTER_PARAMS:
        given.pop(name, None)
    for name, value in [*given.items()]:
        if not value:
            del given[name]
    for name, value in more.items():
        given[name] = str(value)
    return f"?{given.urlencode()}" if given else ""


def _list_url(request: HttpRequest, **more: Any) -> str:
    return reverse(LIST_URL_NAME) + _query_string(request, **more)


def _object_admin_url(user: User, event: ActivityEvent) -> str:
    """Return the admin URL of the event's object, or "" if it was deleted or the user cannot see it."""
    models = {model._meta.verbose_name: model for model in admin.site._registry}
    model = models.get(event.object_type)
    if model is None or not event.object_id or model is ActivityEvent:
        return ""
    try:
        rows = model._default_manager.filter(pk=event.object_id)
        if hasattr(model, "user_id"):
            rows = visible_to(user, rows)
        elif not user.is_superuser:
            return ""
        name = f"admin:{model._meta.app_label}_{model._meta.model_name}_change"
        return reverse(name, args=[event.object_id]) if rows.exists() else ""
    except (ValueError, NoReverseMatch):
        return ""
