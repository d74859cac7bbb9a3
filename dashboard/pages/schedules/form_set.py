"""The set of forms on the schedule edit page, and its conversion to and from a `Plan`."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar

from django import forms
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.forms import BaseFormSet, Form, formset_factory
from django.http import QueryDict

from dashboard.pages.backups.forms import DumpForm
from dashboard.pages.common import option_form
from dashboard.pages.schedules.forms import (
    DrillForm,
    EncryptionForm,
    NameForm,
    PingForm,
    RefreshForm,
    RunOptionsForm,
)
from dashboard.pages.schedules.retention import (
    RetentionForm,
    ScheduleRetentionForm,
    initial_from_policy,
    initial_with_preset,
)
from dashboard.pages.schedules.timing import TimingForm, initial_from_expression
from jobs.access.roles import owner_label
from jobs.catalog.storages import usable_storages
from jobs.models import Database, Storage
from jobs.services import visible_to
from pgbr.postgres.dump.options import FIELDS
from schedules.models import Schedule
from schedules.spec import MAX_STORAGES, PING_URL_FIELDS, SETTINGS, Plan, Target

PREFIX = "storages"
InitialValues = dict[str, Any]  # Field values by form name. The value for "rows" is a list of these.

if TYPE_CHECKING:
    StorageField = forms.ModelChoiceField[Storage]
    TypedFormSet = BaseFormSet["TargetForm"]
else:
    StorageField = forms.ModelChoiceField
    TypedFormSet = BaseFormSet


class StorageChoice(StorageField):
    """A storage field that shows each storage's owner, unless that is the user with the id `viewer_id`."""

    viewer_id: int | None = None

    def label_from_instance(self, obj: Storage) -> str:
        own = obj.user_id is None or self.viewer_id in (None, obj.user_id)
        return obj.name if own else f"{obj.name} (owner: {owner_label(str(obj.user))})"


class TargetForm(RetentionForm):
    storage = StorageChoice(Storage.objects.none(), required=False, empty_label="Select a storage")

    def __init__(self, *args: Any, storages: QuerySet[Storage], viewer_id: int, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        field = self.fields["storage"]
        assert isinstance(field, StorageChoice)  # noqa: S101
        field.queryset, field.viewer_id = storages.select_related("user"), viewer_id
        if self.prefix == f"{PREFIX}-0":
            field.empty_label = "Default (the database's storage)"
            field.help_text = "Where backups are written. To copy them to more storages, see Advanced."

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        if self.has_rules and not values.get("storage") and "storage" not in self.errors:
            self.add_error("storage", "Select a storage, or clear its per-storage retention.")
        return values


class BaseTargetFormSet(TypedFormSet):
    def clean(self) -> None:
        """Reject duplicate storages, and additional storages without a primary one."""
        if any(form.errors for form in self.forms):
            return
        seen: set[Storage] = set()
        for number, form in enumerate(self.forms):
            storage: Storage | None = form.cleaned_data.get("storage")
            if storage is None:
                continue
            if storage in seen:
                form.add_error("storage", f"{storage.name} is already selected.")
            elif number and not seen:
                self.forms[0].add_error("storage", "Select a primary storage to use additional storages.")
            seen.add(storage)

    def targets(self) -> list[Target]:
        """Return the selected storages with their policies. The formset must be valid."""
        chosen = [form for form in self.forms if form.cleaned_data.get("storage")]
        return [Target(form.cleaned_data["storage"], form.policy()) for form in chosen]


TargetFormSet = formset_factory(
    TargetForm, formset=BaseTargetFormSet, extra=0, max_num=MAX_STORAGES, absolute_max=MAX_STORAGES
)


def apply_row_action(rows: Sequence[dict[str, Any]], action: str) -> list[dict[str, Any]]:
    """Return the form's storage rows after an action: "add", "remove:<index>" or "up:<index>"."""
    changed = list(rows)
    kind, _, text = action.partition(":")
    number = int(text) if text.isdecimal() and len(text) < 4 else len(changed)
    if kind == "add" and len(changed) < MAX_STORAGES:
        changed.append({})
    elif kind == "remove" and number < len(changed):
        del changed[number]
    elif kind == "up" and 0 < number < len(changed):
        changed[number - 1], changed[number] = changed[number], changed[number - 1]
    return changed or [{}]


class ScheduleDumpForm(DumpForm):
    """The pg_dump options, with headings that suit their place inside the page's Advanced section."""

    sections: ClassVar[Mapping[str, str]] = {**DumpForm.sections, "advanced": "Other options"}


@dataclass
class ScheduleForms:
    """The forms of the schedule edit page, under the names that the template uses."""

    name: NameForm
    timing: TimingForm
    run_options: RunOptionsForm
    options: DumpForm
    rows: BaseTargetFormSet
    retention: ScheduleRetentionForm
    drills: DrillForm
    refresh: RefreshForm
    encryption: EncryptionForm
    pings: PingForm

    def forms(self) -> dict[str, Form]:
        return {key: form for key, form in vars(self).items() if isinstance(form, Form)}

    def are_valid(self, names: Collection[str] = ()) -> bool:
        """Return whether the named forms (default: all) are valid.

        Every one of them is validated, so that each reports its own errors.
        """
        results = [form.is_valid() for key, form in vars(self).items() if not names or key in names]
        return all(results)

    @property
    def has_errors(self) -> bool:
        return any(form.errors for form in self.forms().values()) or self.rows_have_errors

    @property
    def rows_have_errors(self) -> bool:
        return any(self.rows.errors) or bool(self.rows.non_form_errors())

    @property
    def has_weekly_drill(self) -> bool:
        return str(self.drills["drill_days"].value()) == "7"

    @property
    def gives_way(self) -> bool:
        return bool(self.run_options["give_way"].value())

    @property
    def uses_advanced(self) -> bool:
        """Return whether the Advanced section contains an error or a non-default value."""
        advanced = (self.run_options, self.options, self.drills, self.refresh, self.encryption, self.pings)
        fields = [bound for form in advanced for bound in form]
        return (
            any(form.errors for form in advanced)
            or any(bound.errors or _is_changed(bound) for bound in fields)
            or len(self.rows.forms) > 1
            or any(row.has_rules for row in self.rows.forms)
        )

    def plan(self, *, enabled: bool) -> Plan:
        """Return the schedule settings from the valid forms as a `Plan`.

        `enabled` is used for an existing schedule, whose form has no such field.
        """
        when, run_options = self.timing.cleaned_data, self.run_options.cleaned_data
        refresh = self.refresh.settings()
        refresh["accept"] = [*refresh["accept"], *self.encryption.cleaned_data["accept_unencrypted"]]
        return Plan(
            name=self.name.cleaned_data["name"],
            cron_expression=when["expression"],
            timezone=when["timezone"],
            flags=self.options.cleaned_data["given"],
            enabled=run_options.get("enabled", enabled),
            overlap="skip" if run_options["skip_overlap"] else "allow",
            policy=self.retention.policy(),
            storages=self.rows.targets(),
            seal_to=self.encryption.cleaned_data["seal_to"],
            **self.pings.cleaned_data,
            refresh_target=self.refresh.cleaned_data["refresh"],
            refresh_sql=self.refresh.cleaned_data["refresh_sql"],
            **self.run_options.settings(),
            **self.drills.settings(),
            **refresh,
        )


def _is_changed(bound: forms.BoundField) -> bool:
    """Return whether a field differs from its default, as opposed to the schedule's saved value."""
    return bound.field.has_changed(bound.field.initial, bound.value())


class FormFactory:
    """A factory of the edit page's forms for one user and schedule (None for a new one)."""

    def __init__(self, by: User, schedule: Schedule | None) -> None:
        self.by = by
        self.schedule = schedule
        self.databases = visible_to(by, Database.objects.all())
        owner = schedule.user if schedule else by
        everything = by.is_superuser and schedule is None
        storages = Storage.objects.filter(wiped_at=None) if everything else usable_storages(owner)
        self.storages = storages.order_by("name")

    def unbound_forms(self, initial: InitialValues) -> ScheduleForms:
        return self._make(None, initial, ())

    def bound_forms(self, data: QueryDict) -> ScheduleForms:
        return self._make(data, {}, ScheduleForms.__dataclass_fields__)

    def partly_bound_forms(self, data: QueryDict, validated: Collection[str]) -> ScheduleForms:
        """Return forms with the submitted values, of which only those in `validated` are validated."""
        return self._make(data, submitted_values(self.bound_forms(data)), validated)

    def _make(self, data: Any, initial: InitialValues, bound: Collection[str]) -> ScheduleForms:
        def given(name: str) -> dict[str, Any]:
            return {"data": data} if name in bound else {"initial": initial.get(name)}

        extra = {"storages": self.storages, "viewer_id": self.by.pk}
        return ScheduleForms(
            name=NameForm(self.by, self.databases, self.schedule, **given("name")),
            timing=TimingForm(**given("timing")),
            run_options=RunOptionsForm(new=self.schedule is None, **given("run_options")),
            options=ScheduleDumpForm(**given("options")),
            rows=TargetFormSet(prefix=PREFIX, form_kwargs=extra, **given("rows")),
            retention=ScheduleRetentionForm(**given("retention")),
            drills=DrillForm(**given("drills")),
            refresh=RefreshForm(self.by, self.databases, **given("refresh")),
            encryption=EncryptionForm(**given("encryption")),
            pings=PingForm(**given("pings")),
        )


def submitted_values(parts: ScheduleForms) -> InitialValues:
    """Return the raw values submitted to the bound forms, valid or not."""
    values: InitialValues = {key: option_form.submitted_values(form) for key, form in parts.forms().items()}
    return values | {"rows": [option_form.submitted_values(form) for form in parts.rows.forms] or [{}]}


def initial_from_plan(plan: Plan) -> InitialValues:
    """Return the initial form values that represent a `Plan`."""
    rows = [{"storage": t.storage.pk, **initial_from_policy(t.policy)} for t in plan.storages]
    plain = {name: getattr(plan, name) for name in SETTINGS}
    target_id = plan.refresh_target and plan.refresh_target.pk
    return {
        "name": {"name": plan.name},
        "timing": initial_from_expression(plan.cron_expression, plan.timezone),
        "run_options": plain | {"skip_overlap": plan.overlap == "skip"},
        "options": option_form.initial_values(FIELDS, plan.flags if isinstance(plan.flags, Mapping) else {}),
        "rows": rows or [{}],
        "retention": initial_with_preset(plan.policy),
        "drills": plain,
        "refresh": plain | {"refresh": target_id, "refresh_sql": plan.refresh_sql},
        "encryption": {"seal_to": plan.seal_to},
        "pings": {name: getattr(plan, name) for name in PING_URL_FIELDS},
    }
