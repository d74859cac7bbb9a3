"""The set of forms on the schedule edit page, and its conversion to and from a `Plan`."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

from django import forms
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.forms import BaseFormSet, Form, formset_factory
from django.http import QueryDict

from jobs.admin.backups.forms import DumpForm
from jobs.admin.common import option_form
from jobs.catalog.storages import usable_storages
from jobs.models import Database, Storage
from jobs.pgtools.dump.flags import FIELDS
from jobs.services import visible_to
from schedules.admin import retention, timing
from schedules.admin.forms import DrillForm, EncryptionForm, NameForm, PingForm, RunOptionsForm
from schedules.admin.retention import RetentionForm, ScheduleRetentionForm
from schedules.admin.timing import TimingForm
from schedules.models import Schedule
from schedules.spec import MAX_STORAGES, PING_URL_FIELDS, Plan, Target

PREFIX = "storages"

if TYPE_CHECKING:
    StorageField = forms.ModelChoiceField[Storage]
    TypedFormSet = BaseFormSet["TargetForm"]
else:
    StorageField = forms.ModelChoiceField
    TypedFormSet = BaseFormSet


class StorageChoice(StorageField):
    """A storage field that shows each storage's owner, unless that is the user with the id `whose`."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.whose: int | None = None

    def label_from_instance(self, obj: Storage) -> str:
        own = obj.user_id is None or self.whose in (None, obj.user_id)
        return obj.name if own else f"{obj.name} of {obj.user}"


class TargetForm(RetentionForm):
    storage = StorageChoice(Storage.objects.none(), required=False, empty_label="none")

    def __init__(self, *args: Any, storages: QuerySet[Storage], whose: int, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        field = self.fields["storage"]
        assert isinstance(field, StorageChoice)  # noqa: S101
        field.queryset, field.whose = storages.select_related("user"), whose
        if self.prefix == f"{PREFIX}-0":
            field.empty_label = "as the database says"

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        if self.has_rules and not values.get("storage") and "storage" not in self.errors:
            self.add_error("storage", "Choose the storage that these rules are for, or empty them.")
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
                form.add_error("storage", f"{storage.name} is chosen above already.")
            elif number and not seen:
                self.forms[0].add_error("storage", "There are further ones: choose the first one too.")
            seen.add(storage)

    def targets(self) -> list[Target]:
        """Return the selected storages with their policies. The formset must be valid."""
        chosen = [form for form in self.forms if form.cleaned_data.get("storage")]
        return [Target(form.cleaned_data["storage"], form.policy()) for form in chosen]


TargetFormSet = formset_factory(
    TargetForm, formset=BaseTargetFormSet, extra=0, max_num=MAX_STORAGES, absolute_max=MAX_STORAGES
)


def at_least_one(rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    return list(rows) or [{}]


def apply_row_action(rows: Sequence[dict[str, Any]], what: str) -> list[dict[str, Any]]:
    """Return the form's storage rows after an action: "add", "remove:<index>" or "up:<index>"."""
    changed = list(rows)
    kind, _, text = what.partition(":")
    number = int(text) if text.isdecimal() and len(text) < 4 else len(changed)
    if kind == "add" and len(changed) < MAX_STORAGES:
        changed.append({})
    elif kind == "remove" and number < len(changed):
        del changed[number]
    elif kind == "up" and 0 < number < len(changed):
        changed[number - 1], changed[number] = changed[number], changed[number - 1]
    return at_least_one(changed)


InitialValues = dict[str, Any]  # Field values by form name. The value for "rows" is a list of these.
BLANK: InitialValues = {"rows": [{}]}  # All other forms start with their fields' defaults.


@dataclass
class ScheduleForms:
    """The forms of the schedule edit page, under the names that the template uses."""

    name: NameForm
    timing: TimingForm
    switches: RunOptionsForm
    options: DumpForm
    rows: BaseTargetFormSet
    keeping: ScheduleRetentionForm
    proving: DrillForm
    sealing: EncryptionForm
    pings: PingForm

    def forms(self) -> dict[str, Form]:
        return {key: form for key, form in vars(self).items() if isinstance(form, Form)}

    def are_valid(self, names: Collection[str] = ()) -> bool:
        """Return whether the named forms (default: all) are valid.

        Every one of them is validated, so that each reports its own errors.
        """
        wrong = [
            form for key, form in vars(self).items() if (not names or key in names) and not form.is_valid()
        ]
        return not wrong

    @property
    def has_errors(self) -> bool:
        return any(form.errors for form in self.forms().values()) or self.rows_are_wrong

    @property
    def rows_are_wrong(self) -> bool:
        return any(self.rows.errors) or bool(self.rows.non_form_errors())

    def plan(self, *, enabled: bool) -> Plan:
        """Return the schedule settings from the valid forms as a `Plan`.

        `enabled` is used for an existing schedule, whose form has no such field.
        """
        when, switches = self.timing.cleaned_data, self.switches.cleaned_data
        return Plan(
            name=self.name.cleaned_data["name"],
            cron_expression=when["expression"],
            timezone=when["timezone"],
            flags=self.options.cleaned_data["given"],
            enabled=switches.get("enabled", enabled),
            skip_missed=switches["skip_missed"],
            overlap="skip" if switches["skip_overlap"] else "allow",
            policy=self.keeping.policy(),
            keep_failed=self.keeping.cleaned_data["keep_failed"],
            storages=self.rows.targets(),
            **self.proving.cleaned_data,
            seal_to=self.sealing.cleaned_data["seal_to"],
            **self.pings.cleaned_data,
        )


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

        extra = {"storages": self.storages, "whose": self.by.pk}
        return ScheduleForms(
            name=NameForm(self.by, self.databases, self.schedule, **given("name")),
            timing=TimingForm(**given("timing")),
            switches=RunOptionsForm(new=self.schedule is None, **given("switches")),
            options=DumpForm(**given("options")),
            rows=cast(BaseTargetFormSet, TargetFormSet(prefix=PREFIX, form_kwargs=extra, **given("rows"))),
            keeping=ScheduleRetentionForm(**given("keeping")),
            proving=DrillForm(**given("proving")),
            sealing=EncryptionForm(**given("sealing")),
            pings=PingForm(**given("pings")),
        )


def submitted_values(parts: ScheduleForms) -> InitialValues:
    """Return the raw values submitted to the bound forms, valid or not."""
    values: InitialValues = {key: option_form.submitted_values(form) for key, form in parts.forms().items()}
    return values | {"rows": at_least_one([option_form.submitted_values(form) for form in parts.rows.forms])}


def initial_from_plan(plan: Plan) -> InitialValues:
    """Return the initial form values that represent a `Plan`."""
    return {
        "name": {"name": plan.name},
        "timing": timing.initial_from_expression(plan.cron_expression, plan.timezone),
        "switches": {"skip_missed": plan.skip_missed, "skip_overlap": plan.overlap == "skip"},
        "options": option_form.initial_values(FIELDS, plan.flags if isinstance(plan.flags, Mapping) else {}),
        "rows": at_least_one(
            [
                {"storage": target.storage.pk, **retention.initial_from_policy(target.policy)}
                for target in plan.storages
            ]
        ),
        "keeping": retention.initial_from_policy(plan.policy) | {"keep_failed": plan.keep_failed},
        "proving": {name: getattr(plan, name) for name in DrillForm.base_fields},
        "sealing": {"seal_to": plan.seal_to},
        "pings": {name: getattr(plan, name) for name in PING_URL_FIELDS},
    }
