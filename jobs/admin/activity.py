"""The Activity page: a combined feed of jobs and audit events, and each event's detail page."""

# ruff: noqa: ARG002  Django fixes the signatures

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import NoReverseMatch, URLPattern, path, reverse
from django.utils import timezone

from jobs import feed
from jobs.admin import acts
from jobs.admin.base import ReadOnlyAdmin, account
from jobs.admin.clearing import clear
from jobs.admin.feed_form import FeedForm
from jobs.admin.feed_lines import Line
from jobs.admin.filters import database_names
from jobs.admin.pages import page
from jobs.admin.selecting import asked_at
from jobs.feed import Place
from jobs.feed.rows import all_of, ticked
from jobs.models import ActivityEvent, BackupJob
from jobs.roles import Role, allows
from jobs.services import visible_to

LIST = "admin:jobs_activityevent_changelist"
PER_PAGE = 50
MOST_TICKED = 500
OURS = ("older", "newer", "all", "asked", "chosen")  # Query parameters that are not filters.


@admin.register(ActivityEvent)
class ActivityAdmin(ReadOnlyAdmin[ActivityEvent]):
    page_title = "Activity"
    owner_field = ""
    list_select_related = False

    def visible(self, request: HttpRequest, rows: QuerySet[ActivityEvent]) -> QuerySet[ActivityEvent]:
        user = account(request)
        return rows if user.is_superuser else rows.filter(owner_id=user.pk)

    def is_visible(self, request: HttpRequest, obj: ActivityEvent | None) -> bool:
        user = account(request)
        return obj is None or user.is_superuser or obj.owner_id == user.pk

    def get_urls(self) -> list[URLPattern]:
        delete = self.admin_site.admin_view(self.clear_view)
        return [path("clear/", delete, name="jobs_activityevent_clear"), *super().get_urls()]

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> Any:
        user, form = account(request), self._form(request)
        wanted = form.wanted()
        after, before = (Place.parse(request.GET.get(name, "")) for name in ("older", "newer"))
        found = feed.read(user, wanted, size=PER_PAGE, after=after, before=None if after else before)
        if before and not after and found.newer is None:
            # This is the newest page, so show the full first page, which receives live updates.
            return redirect(_address(request))
        lines = [Line(entry, user.get_username()) for entry in found.entries]
        return page(
            self, request, "activityevent/change_list.html", "Activity",
            form=form, lines=lines, narrowed=form.narrows(),
            first=after is None and before is None,
            older=_address(request, older=found.older) if found.older else "",
            newer=_address(request, newer=found.newer) if found.newer else "",
            top=_address(request),
            clear_all=reverse("admin:jobs_activityevent_clear") + _query(request, all="yes"),
            may_delete=allows(user, Role.ADMIN),
            watches_others=user.is_superuser,
        )  # fmt: skip

    def clear_view(self, request: HttpRequest) -> HttpResponseBase:
        """Confirm and delete the selected entries (`?chosen=`) or all that match the filter (`?all=`)."""
        user = account(request)
        keys = request.GET.getlist("chosen")[:MOST_TICKED]
        if keys:
            return clear(self, request, ticked(user, keys), back=_address(request))
        asked = asked_at(request)
        if "all" not in request.GET:
            return redirect(LIST)
        # Record a cutoff time, so that entries added while the user reads the confirmation are not deleted.
        if asked is None:
            return redirect(request.path + _query(request, all="yes", asked=timezone.now().isoformat()))
        chosen = all_of(user, self._form(request).wanted(), until=asked)
        return clear(self, request, chosen, back=_address(request))

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> Any:
        event = self.find(request, object_id)
        user = account(request)
        title = acts.sentence(event.action, event.object_type, event.object_name, event.username)
        return page(
            self, request, "activityevent/change_form.html", title,
            event=event, values=acts.changed_values(event.detail),
            details=[line for line in acts.details(event.detail) if line[0] != "changed"],
            url=_page_of(user, event), shows_address=user.is_superuser or event.user_id == user.pk,
        )  # fmt: skip

    def _form(self, request: HttpRequest) -> FeedForm:
        user = account(request)
        recent = visible_to(user, BackupJob.objects.all())
        return FeedForm(request.GET, viewer=user, names=database_names(user, recent))


def _query(request: HttpRequest, **more: Any) -> str:
    """Return a query string with the request's non-empty filters and the extra parameters."""
    given = request.GET.copy()
    for name in OURS:
        given.pop(name, None)
    for name, value in [*given.items()]:
        if not value:
            del given[name]
    for name, value in more.items():
        given[name] = str(value)
    return f"?{given.urlencode()}" if given else ""


def _address(request: HttpRequest, **more: Any) -> str:
    return reverse(LIST) + _query(request, **more)


def _page_of(user: User, event: ActivityEvent) -> str:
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
