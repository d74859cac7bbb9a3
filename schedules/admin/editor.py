"""The page for adding or changing a schedule. It works without JavaScript.

HTML fragments that the schedule form fetches while the user types.

Without JavaScript, the form's buttons render the same fragments as part of the page.
"""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib import messages
from django.db import transaction
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect, render
from django.utils import timezone

from jobs.admin.backups.forms import DumpForm
from jobs.admin.common.base import OwnedAdmin, current_user, requested_row
from jobs.models import Database
from jobs.pgtools.dump.options import PRESET_LABELS
from jobs.pgtools.errors import InvalidFlags
from jobs.services import visible_to
from schedules import services
from schedules.admin.form_set import (
    BLANK,
    FormFactory,
    InitialValues,
    ScheduleForms,
    apply_row_action,
    initial_from_plan,
    submitted_values,
)
from schedules.admin.pages import DETAIL_VIEW, USER_ERRORS, render_schedule_page
from schedules.admin.retention import (
    DEFAULT_PRESET,
    RETENTION_PRESET_LABELS,
    initial_from_preset,
    suggested_name,
)
from schedules.admin.timing import TimingForm, format_in_zone
from schedules.cron import CronError
from schedules.cron.zones import zone_names
from schedules.models import Schedule
from schedules.prune import task
from schedules.prune.task import CopyOutcome
from schedules.retention import Policy
from schedules.spec import targets_of


@dataclass(frozen=True)
class RetentionPreview:
    """The copies that an unsaved policy would delete or keep.

    `now` lists those that the saved policy also deletes, which cannot be undone. `later` lists those that
    only the new policy deletes. `failure` explains why no preview is possible.
    """

    now: list[CopyOutcome] = field(default_factory=list)
    later: list[CopyOutcome] = field(default_factory=list)
    kept: list[CopyOutcome] = field(default_factory=list)
    failure: str = ""
    zone: str = "UTC"  # The time zone in which times are shown, matching the reasons.

    @property
    def trash_days(self) -> int:
        return int(settings.TRASH_DAYS)


def preview_retention(schedule: Schedule | None, parts: ScheduleForms) -> RetentionPreview:
    """Preview retention with the form's rules, storages and time zone.

    The preview is empty for a new schedule, which has no backups.
    """
    if schedule is None:
        return RetentionPreview()
    try:
        typed = copy(schedule)
        typed.timezone = parts.timing.zone_or(schedule.timezone)
        outcomes = task.preview_pruning(typed, parts.keeping.policy(), parts.rows.targets())
        saved = task.preview_pruning(schedule, Policy.of(schedule), targets_of(schedule))
    except CronError as error:
        return RetentionPreview(failure=f"The schedule as it is saved: {error}")
    gone = {_key(outcome) for outcome in saved if outcome.delete}
    deleted = [outcome for outcome in outcomes if outcome.delete]
    return RetentionPreview(
        now=[outcome for outcome in deleted if _key(outcome) in gone],
        later=[outcome for outcome in deleted if _key(outcome) not in gone],
        kept=[outcome for outcome in outcomes if not outcome.delete],
        zone=typed.timezone,
    )


def _key(outcome: CopyOutcome) -> tuple[UUID, UUID]:
    return outcome.backup.pk, outcome.storage.pk


TEMPLATE = "schedule/edit.html"


class ScheduleEditor:
    """The handler of one request to the schedule edit page. `schedule` is None when adding."""

    def __init__(self, owner: OwnedAdmin[Schedule], request: HttpRequest, schedule: Schedule | None) -> None:
        self.owner = owner
        self.request = request
        self.by = current_user(request)
        self.schedule = schedule
        self.factory = FormFactory(self.by, schedule)

    def respond(self) -> HttpResponseBase:
        """Show the form, save it, or carry out the action of the button that was pressed.

        Buttons set `step` to "check", "preview", "row:...", "keep:..." or "preset:...". A POST without a step
        saves.
        """
        if self.request.method != "POST":
            return self._show_initial()
        step, _, what = self.request.POST.get("step", "").partition(":")
        if step == "row":
            return self._show(self._with_rows(what))
        if step in ("keep", "preset"):
            return self._show(self._with_preset(step, what))
        if step == "check":
            return self._show(self.factory.partly_bound_forms(self.request.POST, {"timing"}))
        if step == "preview":
            return self._show_preview()
        parts = self.factory.bound_forms(self.request.POST)
        return self._save(parts) if parts.are_valid() else self._show(parts)

    def _save(self, parts: ScheduleForms) -> HttpResponseBase:
        try:
            saved = self._create_or_update(parts)
        except InvalidFlags as error:
            for problem in error.problems:
                parts.options.add_problem(problem)
        except CronError as error:
            parts.timing.add_error(None, str(error))
        except USER_ERRORS as error:
            parts.name.add_error(None, str(error))
        else:
            messages.success(self.request, f"The schedule {saved.name} is saved. {_next_run_message(saved)}")
            return redirect(DETAIL_VIEW, saved.pk)
        return self._show(parts)

    @transaction.atomic
    def _create_or_update(self, parts: ScheduleForms) -> Schedule:
        if self.schedule is None:
            database = parts.name.cleaned_data["database"]
            return services.create(database, parts.plan(enabled=True), by=self.by)
        row = Schedule.objects.select_for_update().filter(pk=self.schedule.pk).first() or self.schedule
        return services.update(row, parts.plan(enabled=row.enabled), by=self.by)

    def _with_rows(self, what: str) -> ScheduleForms:
        values = submitted_values(self.factory.bound_forms(self.request.POST))
        return self.factory.unbound_forms(values | {"rows": apply_row_action(values["rows"], what)})

    def _with_preset(self, step: str, what: str) -> ScheduleForms:
        """Return the forms with a preset applied to the retention rules or the pg_dump options."""
        values = submitted_values(self.factory.bound_forms(self.request.POST))
        if step == "keep":
            values["keeping"] |= initial_from_preset(what)
        else:
            values["options"] = DumpForm.with_preset(values["options"], what)
        return self.factory.unbound_forms(values)

    def _show_preview(self) -> HttpResponseBase:
        validated = {"rows", "keeping"}
        parts = self.factory.partly_bound_forms(self.request.POST, validated)
        if not parts.are_valid(validated):
            return self._show(parts)
        found = preview_retention(self.schedule, parts)
        return self._show(parts, preview=found)

    def _show_initial(self) -> HttpResponseBase:
        """Render the schedule form with its initial values: the saved settings or the defaults.

        For a new schedule, `?database=<id>` selects the database and `?like=<id>` copies another schedule's
        settings.
        """
        if self.schedule is not None:
            return self._show(self.factory.unbound_forms(initial_from_plan(services.plan_of(self.schedule))))
        database = requested_row(self.request, "database", Database)
        like = requested_row(self.request, "like", Schedule)
        if like is None:
            return self._show(self.factory.unbound_forms(self._default_values(database)), is_blank=True)
        name: InitialValues = {"name": {"database": database.pk if database else None}}
        return self._show(self.factory.unbound_forms(initial_from_plan(services.plan_to_copy(like)) | name))

    def _default_values(self, database: Database | None) -> InitialValues:
        """Return the form values for a new schedule: a nightly run and a year of retention.

        If the database is known, it is selected and a name is suggested.
        """
        defaults: InitialValues = BLANK | {
            "keeping": initial_from_preset(DEFAULT_PRESET),
            "timing": {"timezone": _viewer_zone()},
        }
        if database is not None:
            defaults["name"] = {"name": suggested_name(database), "database": str(database.pk)}
        return defaults

    def _show(self, parts: ScheduleForms, **context: Any) -> HttpResponseBase:
        title = f"Change {self.schedule.name}" if self.schedule else "New schedule"
        shown: dict[str, Any] = {
            "schedule": self.schedule,
            "parts": parts,
            "forms": parts.forms(),
            "reading": parts.timing.as_bound().reading(),
            "zones": sorted(zone_names()),
            "rules": RETENTION_PRESET_LABELS,
            "presets": PRESET_LABELS,
            "no_database": not self.factory.databases.exists(),
        }
        response = render_schedule_page(self.owner, self.request, TEMPLATE, title, **(shown | context))
        response.status_code = 400 if parts.has_errors else 200
        return response


def _next_run_message(saved: Schedule) -> str:
    if not saved.enabled or saved.next_run_at is None:
        return "It is off."
    return f"It runs next on {format_in_zone(saved.next_run_at, saved.timezone)}."


def _viewer_zone() -> str:
    """Return the viewer's time zone if schedules support it, otherwise UTC."""
    name = timezone.get_current_timezone_name()
    return name if name in zone_names() else "UTC"


def timing_fragment(request: HttpRequest) -> HttpResponse:
    """Render the submitted schedule timing in words with its next runs, or the form's errors."""
    form = TimingForm(request.GET)
    found = form.reading()
    return render(request, "schedules/reading.html", {"reading": found, "timing": form})


def retention_fragment(request: HttpRequest) -> HttpResponse:
    """Render the retention preview for the whole submitted form.

    The `schedule` parameter is the id of the schedule being edited.
    """
    factory = FormFactory(current_user(request), _requested_schedule(request))
    parts = factory.bound_forms(request.POST)
    if not parts.are_valid({"rows", "keeping"}):
        return render(request, "schedules/preview.html", {"wrong": parts})
    found = preview_retention(factory.schedule, parts)
    return render(request, "schedules/preview.html", {"preview": found})


def _requested_schedule(request: HttpRequest) -> Schedule | None:
    given = request.POST.get("schedule", "")
    if not given:
        return None
    try:
        schedule_id = UUID(given)
    except ValueError:
        raise Http404("There is no such schedule.") from None
    found = (
        visible_to(current_user(request), Schedule.objects.filter(pk=schedule_id))
        .select_related("user")
        .first()
    )
    if found is None:
        raise Http404(f"There is no schedule {schedule_id}.")
    return found
