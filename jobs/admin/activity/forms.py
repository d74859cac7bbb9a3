"""The filter form of the activity feed. Its values come from an untrusted query string."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from django import forms
from django.contrib.auth.models import User
from django.utils import timezone

from jobs.history.feed import MAX_SEARCHED_ROWS, EntryKind, FeedFilter
from jobs.models.history import Status

KIND_CHOICES = [("", "everything"), ("backup", "backups"), ("restore", "restores"),
                ("migration", "migrations"),
         ("change", "what people did")]  # fmt: skip
STATUS_CHOICES = [("", "any"), *((status, status) for status in Status.values)]
PERIODS = {"day": timedelta(days=1), "week": timedelta(days=7), "month": timedelta(days=30)}
PERIOD_CHOICES = [("", "all"), ("day", "a day"), ("week", "7 days"), ("month", "30 days")]
SEARCH_HELP = (
    f"Part of a name, key or error among the newest {MAX_SEARCHED_ROWS:,} of each kind, "
    "or the beginning of an id."
)


class FeedForm(forms.Form):
    """Filters for the activity feed. Every field is optional."""

    q = forms.CharField(label="Search", required=False, max_length=200, help_text=SEARCH_HELP)
    kind = forms.ChoiceField(label="Kind", choices=KIND_CHOICES, required=False)
    status = forms.ChoiceField(label="Status", choices=STATUS_CHOICES, required=False)
    database = forms.CharField(label="Database", required=False, max_length=100)
    person = forms.ModelChoiceField(
        User.objects.order_by("username"), label="Person", required=False, empty_label="anybody"
    )
    period = forms.ChoiceField(label="Period", choices=PERIOD_CHOICES, required=False)
    since = forms.DateField(label="From", required=False, widget=forms.DateInput({"type": "date"}))
    until = forms.DateField(label="To", required=False, widget=forms.DateInput({"type": "date"}))

    def __init__(self, *args: Any, viewer: User, names: list[str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.names = names
        self.fields["database"].widget.attrs["list"] = "feed-databases"
        self.fields["q"].widget = forms.TextInput({"type": "search"})
        if not viewer.is_superuser:
            del self.fields["person"]

    def to_filters(self) -> FeedFilter:
        """Convert the form's input to a `FeedFilter` for the activity feed, ignoring invalid values."""
        self.is_valid()
        given = self.cleaned_data
        person = given.get("person")
        return FeedFilter(
            kind=EntryKind(given["kind"]) if given.get("kind") else None,
            status=given.get("status", ""),
            database=given.get("database", "").strip(),
            person=person.pk if person else None,
            since=self._start_time(),
            until=_start_of_day(given.get("until"), days=1),
            words=given.get("q", "").strip(),
        )

    def has_filters(self) -> bool:
        return self.to_filters() != FeedFilter()

    def _start_time(self) -> datetime | None:
        """Return the start time from the "period" or "since" field, whichever is later."""
        length = PERIODS.get(self.cleaned_data.get("period", ""))
        found = [_start_of_day(self.cleaned_data.get("since")), timezone.now() - length if length else None]
        return max((moment for moment in found if moment), default=None)


def _start_of_day(day: Any, *, days: int = 0) -> datetime | None:
    """Return the start of the day, plus `days` days, in the viewer's time zone."""
    if day is None:
        return None
    try:
        begins = datetime(day.year, day.month, day.day) + timedelta(days=days)
    except OverflowError:
        return None
    return timezone.make_aware(begins)
