"""The Activity page: a combined feed of jobs and audit events, and each event's detail page.

The feed is filtered by `FeedForm`, whose values come from an untrusted query string.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from django import forms
from django.contrib import admin
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import NoReverseMatch, URLPattern, reverse
from django.utils import timezone

from dashboard.pages.activity import entries
from dashboard.pages.activity.paging import filter_query, page_context
from dashboard.pages.common.base import ReadOnlyAdmin, current_user
from dashboard.pages.common.bulk_delete import confirm_bulk_delete, selection_cutoff
from dashboard.pages.common.filters import database_names, day_field, offer_databases, search_field
from dashboard.pages.common.views import render_page
from jobs.access.audit import object_type_of
from jobs.access.roles import Role, has_role, owner_label, person_of
from jobs.history.feed.filters import EXPIRED, MAX_SEARCHED_ROWS, EntryKind, FeedFilter
from jobs.history.feed.querysets import select_by_keys, select_matching
from jobs.models import ActivityEvent, BackupJob
from jobs.models.history import Status
from jobs.models.unfinished import UNFINISHED
from jobs.services import visible_to

KIND_CHOICES = [
    ("", "All"), ("backup", "Backups"), ("restore", "Restores and drills"), ("migration", "Migrations"),
    ("change", "User actions"),
]  # fmt: skip

LIST_URL_NAME = "admin:jobs_activityevent_changelist"
MAX_SELECTED = 500
STATUS_CHOICES = [
    ("", "All"),
    *((status, "Queued" if status == "pending" else status.capitalize()) for status in Status.values),
    (UNFINISHED, "Unfinished"),
    (EXPIRED, "Expired"),
]
PERIODS = {"day": timedelta(days=1), "week": timedelta(days=7), "month": timedelta(days=30)}
PERIOD_CHOICES = [
    ("", "Any time"),
    ("day", "Last 24 hours"),
    ("week", "Last 7 days"),
    ("month", "Last 30 days"),
]
SEARCH_HELP = (
    "Search by job ID prefix, or by name, file path or error text "
    f"(among the newest {MAX_SEARCHED_ROWS:,} entries of each type)."
)


class AccountField(forms.ModelChoiceField):  # type: ignore[type-arg]
    def label_from_instance(self, obj: User) -> str:
        return owner_label(obj)


class FeedForm(forms.Form):
    """Filters for the activity feed. Every field is optional."""

    q = search_field(SEARCH_HELP)
    kind = forms.ChoiceField(label="Type", choices=KIND_CHOICES, required=False)
    status = forms.ChoiceField(label="Status", choices=STATUS_CHOICES, required=False)
    database = forms.CharField(label="Database", required=False, max_length=100)
    person = AccountField(User.objects.order_by("username"), label="User", required=False, empty_label="All")
    period = forms.ChoiceField(label="Period", choices=PERIOD_CHOICES, required=False)
    since = day_field("From")
    until = day_field("To")

    def __init__(self, *args: Any, viewer: User, names: list[str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if not viewer.is_superuser:
            del self.fields["person"]
        offer_databases(self, names)

    def to_filters(self) -> FeedFilter:
        """Convert the form's input to a `FeedFilter` for the activity feed, ignoring invalid values."""
        given = self.cleaned_data
        person = given.get("person")
        return FeedFilter(
            kind=EntryKind(given["kind"]) if given.get("kind") else None,
            status=given.get("status", ""),
            database=given.get("database", "").strip(),
            person=person.pk if person else None,
            since=self._start_time(),
            until=start_of_day(given.get("until"), days=1),
            words=given.get("q", "").strip(),
        )

    def _start_time(self) -> datetime | None:
        """Return the start time from the "period" or "since" field, whichever is later."""
        length = PERIODS.get(self.cleaned_data.get("period", ""))
        found = [start_of_day(self.cleaned_data.get("since")), timezone.now() - length if length else None]
        return max((moment for moment in found if moment), default=None)


def start_of_day(day: Any, *, days: int = 0) -> datetime | None:
    """Return the start of the day, plus `days` days, in the viewer's time zone."""
    if day is None:
        return None
    try:
        begins = datetime(day.year, day.month, day.day) + timedelta(days=days)
    except OverflowError:
        return None
    return timezone.make_aware(begins)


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
        return [self.list_path("clear/", "clear", self.clear_view), *super().get_urls()]

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> Any:
        user, form = current_user(request), self._filter_form(request)
        filters = form.to_filters()
        page = page_context(request, filters)
        if page is None:
            return redirect(_list_url(request))
        return render_page(
            self, request, "activity/change_list.html", "Activity",
            form=form, filtered=filters != FeedFilter(), **page,
            clear_all=reverse("admin:jobs_activityevent_clear") + filter_query(request, all="yes"),
            may_delete=has_role(user, Role.ADMIN),
            sees_other_users=user.is_superuser,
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
            now = timezone.now().isoformat()
            return redirect(request.path + filter_query(request, all="yes", asked=now))
        chosen = select_matching(user, self._filter_form(request).to_filters(), until=asked)
        return confirm_bulk_delete(self, request, chosen, back=_list_url(request))

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> Any:
        event = self.get_or_404(request, object_id)
        user = current_user(request)
        title = entries.describe_event(
            event.action, event.object_type, event.object_name, event.username, event.detail
        )
        return render_page(
            self, request, "activity/change_form.html", title,
            event=event, object_label=entries.type_label(event.object_type),
            values=entries.changed_values(event.detail),
            details=[(name, text) for name, text in entries.event_details(event.detail) if name != "changed"],
            url=_object_admin_url(user, event),
            shows_address=user.is_superuser or event.user_id == person_of(user).pk,
        )  # fmt: skip

    def _filter_form(self, request: HttpRequest) -> FeedForm:
        user = current_user(request)
        recent = visible_to(user, BackupJob.with_expired.all())
        return FeedForm(request.GET, viewer=user, names=database_names(user, recent))


def _list_url(request: HttpRequest) -> str:
    return reverse(LIST_URL_NAME) + filter_query(request)


def _object_admin_url(user: User, event: ActivityEvent) -> str:
    """Return the admin URL of the event's object, or "" if it was deleted or the user cannot see it."""
    models = {object_type_of(model): model for model in admin.site._registry}
    model = models.get(event.object_type)
    if model is None or not event.object_id or model is ActivityEvent:
        return ""
    try:
        rows = model._base_manager.filter(pk=event.object_id)
        if hasattr(model, "user_id"):
            rows = visible_to(user, rows)
        elif not user.is_superuser:
            return ""
        name = f"admin:{model._meta.app_label}_{model._meta.model_name}_change"
        return reverse(name, args=[event.object_id]) if rows.exists() else ""
    except ValueError, NoReverseMatch:
        return ""
