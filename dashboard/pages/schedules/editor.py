"""The page for adding or changing a schedule, and its previews of upcoming runs and of retention.

The page fetches the previews as HTML fragments while the user types. Without JavaScript, the form's buttons
render the same fragments as part of the page.
"""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, field, replace
from typing import Any

from django.conf import settings
from django.contrib import messages
from django.db import transaction
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect, render
from django.utils import timezone

from dashboard.pages.backups.forms import DumpForm
from dashboard.pages.common.base import OwnedAdmin, current_user, requested_row
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import render_page
from dashboard.pages.schedules import form_set, retention
from dashboard.pages.schedules.form_set import FormFactory, InitialValues, ScheduleForms, initial_from_plan
from dashboard.pages.schedules.helpers import DETAIL_VIEW, USER_ERRORS
from dashboard.pages.schedules.timing import TimingForm, format_in_zone
from jobs.databases.editing import unique_name
from jobs.errors import ConfirmationRequired, EncryptionWouldEnd, InvalidValue
from jobs.models import Database
from jobs.services import visible_to
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.options import PRESET_LABELS
from pgbr.util.declared import UNSET
from pgbr.util.text import uuid_or_none
from schedules import services
from schedules.cron import CronError
from schedules.cron.zones import zone_names
from schedules.destructive import ExpiryCheck
from schedules.models import Schedule
from schedules.prune.policies import StoragePolicies
from schedules.prune.preview import CopyOutcome, preview_pruning
from schedules.refresh import rules
from schedules.spec import SETTINGS, Plan


@dataclass(frozen=True)
class RetentionPreview:
    """The copies that an unsaved policy would delete or keep.

    `now` lists those that the saved policy also deletes, which cannot be undone. `later` lists those that
    go to the trash first. `failure` explains why no preview is possible.
    """

    now: list[CopyOutcome] = field(default_factory=list)
    later: list[CopyOutcome] = field(default_factory=list)
    kept: list[CopyOutcome] = field(default_factory=list)
    failure: str = ""
    zone: str = "UTC"  # The time zone in which times are shown, matching the reasons.
    trash_days: int = 0  # How long the copies in `later` could still be recovered.


def preview_retention(schedule: Schedule | None, parts: ScheduleForms) -> RetentionPreview:
    """Preview retention with the form's rules, storages and time zone.

    The preview is empty for a new schedule, which has no backups.
    """
    if schedule is None:
        return RetentionPreview()
    try:
        edited = copy(schedule)
        edited.timezone = parts.timing.zone_or(schedule.timezone)
        edited.keep_proven = bool(parts.drills["keep_proven"].value())
        saved = StoragePolicies.of(schedule)
        outcomes = preview_pruning(edited, parts.retention.policy(), parts.rows.targets(), previous=saved)
    except CronError as error:
        return RetentionPreview(failure=f"The saved schedule is invalid: {error}")
    deleted = [outcome for outcome in outcomes if outcome.delete]
    return RetentionPreview(
        now=[each for each in deleted if not each.to_trash],
        later=[each for each in deleted if each.to_trash],
        kept=[outcome for outcome in outcomes if not outcome.delete],
        zone=edited.timezone,
        trash_days=settings.TRASH_DAYS,
    )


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
        step, _, argument = self.request.POST.get("step", "").partition(":")
        if step == "row":
            return self._show(self._with_rows(argument), open_advanced=True)
        if step in ("keep", "preset"):
            return self._show(self._with_preset(step, argument), open_advanced=step == "preset")
        if step == "check":
            return self._show(self.factory.partly_bound_forms(self.request.POST, {"timing"}))
        if step == "preview":
            return self._show_preview()
        parts = self.factory.bound_forms(self.request.POST)
        return self._save(parts) if parts.are_valid() else self._show(parts)

    def _save(self, parts: ScheduleForms) -> HttpResponseBase:
        try:
            saved, loss = self._create_or_update(parts)
        except ConfirmationRequired as needed:
            parts.name.add_error(None, str(needed))
            return self._show(parts, needed=needed)
        except InvalidFlags as error:
            for problem in error.problems:
                parts.options.add_problem(problem)
        except CronError as error:
            parts.timing.add_error(None, str(error))
        except EncryptionWouldEnd as error:
            parts.encryption.add_error("accept_unencrypted", with_labels(str(error)))
        except USER_ERRORS as error:
            if isinstance(error, InvalidValue) and error.field in parts.refresh.fields:
                parts.refresh.add_error(error.field, str(error))
            else:
                parts.name.add_error(None, str(error))
        else:
            messages.success(self.request, f"Schedule {saved.name} was saved. {_next_run_message(saved)}")
            if loss:
                messages.warning(self.request, f"{loss}.")
            for warning in rules.warnings(saved):
                messages.warning(self.request, warning)
            return redirect(DETAIL_VIEW, saved.pk)
        return self._show(parts)

    @transaction.atomic
    def _create_or_update(self, parts: ScheduleForms) -> tuple[Schedule, str]:
        """Save the schedule, and return it with a description of the backups that now expire, or ""."""
        expiry = None
        if self.schedule is None:
            row = None
            plan = _leave_defaults_open(parts.plan(enabled=True))
            saved = services.create(parts.name.cleaned_data["database"], plan, by=self.by)
        else:
            row = Schedule.objects.select_for_update().filter(pk=self.schedule.pk).first() or self.schedule
            expiry = ExpiryCheck(row)
            saved = services.update(row, parts.plan(enabled=row.enabled), by=self.by, confirm_refresh=True)
        needed = rules.confirmation(row, saved)
        if needed and parts.refresh.cleaned_data["confirm_refresh"] != needed.name:
            raise InvalidValue("confirm_refresh", f"{needed.consequence}. Type {needed.name} to confirm.")
        typed = self.request.POST.get("word", "").strip()
        loss = expiry.approve(saved, typed, only_if_permanent=True) if expiry else ""
        return saved, loss

    def _with_rows(self, argument: str) -> ScheduleForms:
        values = form_set.submitted_values(self.factory.bound_forms(self.request.POST))
        values["rows"] = form_set.apply_row_action(values["rows"], argument)
        return self.factory.unbound_forms(values)

    def _with_preset(self, step: str, argument: str) -> ScheduleForms:
        """Return the forms with a preset applied to the retention rules or the pg_dump options."""
        values = form_set.submitted_values(self.factory.bound_forms(self.request.POST))
        if step == "keep":
            values["retention"] |= retention.initial_from_preset(argument)
        else:
            values["options"] = DumpForm.with_preset(values["options"], argument)
        return self.factory.unbound_forms(values)

    def _show_preview(self) -> HttpResponseBase:
        validated = {"rows", "retention"}
        parts = self.factory.partly_bound_forms(self.request.POST, validated)
        if not parts.are_valid(validated):
            return self._show(parts)
        return self._show(parts, preview=preview_retention(self.schedule, parts))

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
        """Return the form values for a new schedule: a nightly run and the default retention preset.

        If the database is known, it is selected and a name is suggested.
        """
        viewer_zone = timezone.get_current_timezone_name()
        defaults: InitialValues = {
            "rows": [{}],
            "retention": retention.initial_from_preset(retention.DEFAULT_PRESET),
            "timing": {"timezone": viewer_zone if viewer_zone in zone_names() else "UTC"},
        }
        if database is not None:
            name = unique_name(f"nightly {database.name}", services.taken_names(database.user_id))
            defaults["name"] = {"name": name, "database": str(database.pk)}
        return defaults

    def _show(self, parts: ScheduleForms, **context: Any) -> HttpResponseBase:
        title = f"Edit schedule {self.schedule.name}" if self.schedule else "Add schedule"
        shown: dict[str, Any] = {
            "schedule": self.schedule,
            "parts": parts,
            "forms": parts.forms(),
            "upcoming": parts.timing.as_bound().preview(),
            "zones": sorted(zone_names()),
            "presets": PRESET_LABELS,
            "no_database": not self.factory.databases.exists(),
            "invalid": parts.has_errors,
        }
        return render_page(self.owner, self.request, "schedules/edit.html", title, **(shown | context))


def _leave_defaults_open(plan: Plan) -> Plan:
    """Let the service decide about the proposed drills, which it omits if they could only fail."""
    if plan.drill_days == SETTINGS["drill_days"].default and not plan.drill_every:
        return replace(plan, drill_days=UNSET)
    return plan


def _next_run_message(saved: Schedule) -> str:
    if not saved.enabled or saved.next_run_at is None:
        return "It is disabled."
    return f"Next run: {format_in_zone(saved.next_run_at, saved.timezone)}."


def timing_fragment(request: HttpRequest) -> HttpResponse:
    """Render the submitted schedule timing in words with its next runs, or the form's errors."""
    form = TimingForm(request.GET)
    return render(request, "schedules/reading.html", {"upcoming": form.preview(), "timing": form})


def retention_fragment(request: HttpRequest) -> HttpResponse:
    """Render the retention preview for the whole submitted form.

    The `schedule` parameter is the id of the schedule being edited.
    """
    factory = FormFactory(current_user(request), _requested_schedule(request))
    parts = factory.bound_forms(request.POST)
    if not parts.are_valid({"rows", "retention"}):
        return render(request, "schedules/preview.html", {"invalid": parts})
    return render(request, "schedules/preview.html", {"preview": preview_retention(factory.schedule, parts)})


def _requested_schedule(request: HttpRequest) -> Schedule | None:
    given = request.POST.get("schedule", "")
    if not given:
        return None
    if (schedule_id := uuid_or_none(given)) is None:
        raise Http404("The schedule does not exist.")
    schedules = visible_to(current_user(request), Schedule.objects.select_related("user"))
    found = schedules.filter(pk=schedule_id).first()
    if found is None:
        raise Http404(f"Schedule {schedule_id} does not exist.")
    return found
