"""The form that previews a repair."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any

from django import forms
from django.contrib import messages
from django.http import HttpRequest
from django.utils import timezone

from dashboard.pages.common.base import current_user
from dashboard.pages.common.option_labels import REPAIR_LABELS, with_labels
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.pitr.time_form import PointInTimeForm
from dashboard.pages.restore.forms import DatabaseChoice, RestoreOptionsForm
from dashboard.pages.restore.source import SourceDisplay
from jobs.catalog.encryption import needs_private_key
from jobs.errors import ServiceError
from jobs.models import BackupJob, Database, PitrServer, RecoveryPoint
from jobs.pitr.recovery.latest import resolve_time
from jobs.repair.engine.planning.policy import CHOICES, Choice
from jobs.repair.orders.order import REPAIR_FIELDS, RepairOrder
from jobs.repair.orders.source import NOW, State
from jobs.repair.selections.selection import SELECTION
from jobs.requests import repair as orders
from schedules.cron.zones import get_zone

BACKUP, TIME, POINT, TRANSACTION = "backup", "time", "point", "transaction"
SELECTION_FIELDS = set(SELECTION)
ROW_FIELDS = {"until", "until_at", *SELECTION_FIELDS}
# The fields that only some kinds of source have.
SOURCE_FIELDS = {
    BACKUP: {"backup", *ROW_FIELDS},
    TIME: {"at", "timezone", "source_database", *ROW_FIELDS},
    POINT: ROW_FIELDS,
    TRANSACTION: SELECTION_FIELDS,
}
# The choices that have a field of their name. Groups are selected on the preview's page.
POLICY_FIELDS = [name for name in CHOICES if name != "groups"]
BOOKKEEPING = "keep_bookkeeping"
ADVANCED = {"only", "where_new", "exact_values", *POLICY_FIELDS} - {BOOKKEEPING}


@dataclass(frozen=True)
class Sources:
    """The sources that the form offers, and the databases that it can write to.

    `later_backup` is offered as the end of a period, besides `backups`. `groups` are those that were selected
    for the job that is previewed again.
    """

    targets: list[Database]
    backups: list[BackupJob]
    server: PitrServer | None = None
    transactions: tuple[str, ...] = ()
    point: RecoveryPoint | None = None
    later_backup: BackupJob | None = None
    groups: tuple[str, ...] = ()

    @property
    def kinds(self) -> list[str]:
        if self.transactions:
            return [TRANSACTION]
        if self.point:
            return [POINT]
        return [kind for kind, offered in ((BACKUP, self.backups), (TIME, self.server)) if offered]


class LinesField(forms.CharField):
    """A list with one entry per line. Spaces around an entry are kept only without `strip`."""

    widget = forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 2})

    def clean(self, value: Any) -> list[str]:
        lines = super().clean(value).replace("\r", "").split("\n")
        return [line.strip() if self.strip else line for line in lines if line.strip()]


def _option_field(choice: Choice) -> forms.Field:
    shared: dict[str, Any] = {"label": choice.label, "help_text": choice.help, "required": False}
    if choice.is_switch:
        return forms.BooleanField(initial=choice.is_on, **shared)
    if choice.values:
        boxes = [(kind, f"{kind.capitalize()} rows") for kind in choice.values]
        return forms.MultipleChoiceField(choices=boxes, widget=forms.CheckboxSelectMultiple, **shared)
    shared["help_text"] += f" One {choice.metavar} per line."
    is_condition = choice.flag.startswith("where")  # Its spaces may be part of a value.
    return LinesField(strip=not is_condition, **shared)


class RepairOptionsForm(RestoreOptionsForm):
    """The options of a restore that also apply to a repair."""

    options = REPAIR_FIELDS


class PreviewForm(PointInTimeForm):
    """A form for a repair's source, rows and target. `options` is a second form on the same page."""

    source = forms.ChoiceField(
        label="Take the old rows from",
        choices=[(BACKUP, "A backup"), (TIME, "A point in time")],
        widget=forms.RadioSelect,
    )
    backup = forms.TypedChoiceField(
        label=REPAIR_LABELS["from"], help_text="Select the newest backup from before the mistake."
    )
    until = forms.ChoiceField(
        label=REPAIR_LABELS["until"],
        required=False,
        help_text="With an end, the preview lists what changed in the period, and you select what to revert. "
        "Writes after the end are kept. Without an end or a column, the missing rows are inserted.",
    )
    until_at = forms.CharField(
        label="End time",
        required=False,
        max_length=100,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="A time just after the mistake, such as “14:20” or “2026-01-31 14:20:30”.",
    )
    database = DatabaseChoice(
        Database.objects.none(),
        label="Database",
        empty_label="Select a database",
        help_text="The repair connects as this database's role, which must own the tables. To use another "
        "role, add the database to pgbr again with its credentials.",
    )
    same_groups = forms.BooleanField(
        label="Only the changes that were selected before", required=False, initial=True
    )

    def __init__(self, request: HttpRequest, sources: Sources, *args: Any, **kwargs: Any) -> None:
        super().__init__(request, sources.server, *args, **kwargs)
        self.sources = sources
        for name in (*SELECTION, *POLICY_FIELDS):
            self.fields[name] = _option_field(orders.OPTIONS[name])
        if not self.initial.get("leave_out"):  # The IDs come from a preview's list of rows.
            del self.fields["leave_out"]
        self.fields["tables"].required = not sources.transactions
        self.options = RepairOptionsForm(*args, initial=self.initial)
        database, backup = self.fields["database"], self.fields["backup"]
        assert isinstance(database, DatabaseChoice)  # noqa: S101
        assert isinstance(backup, forms.TypedChoiceField)  # noqa: S101
        targets = Database.objects.filter(pk__in=[each.pk for each in sources.targets])
        database.queryset = targets.select_related("user").order_by("name")
        database.viewer_id = current_user(request).pk
        backups = {str(each.pk): each for each in sources.backups}
        backup.choices = [(pk, SourceDisplay(each).label) for pk, each in backups.items()]
        backup.coerce = backups.get
        self.later_backups = dict(backups)
        if sources.later_backup:
            self.later_backups[str(sources.later_backup.pk)] = sources.later_backup
        self._offer_ends()
        self._remove_unused_fields()

    def _remove_unused_fields(self) -> None:
        """Remove the fields that no offered source has, and the choice of source if there is only one."""
        offered: set[str] = set()
        for kind in self.sources.kinds:
            offered.update(SOURCE_FIELDS[kind])
        for name in (SOURCE_FIELDS[BACKUP] | SOURCE_FIELDS[TIME]) - offered:
            del self.fields[name]
        if len(self.sources.kinds) == 1:
            del self.fields["source"]

    def _offer_ends(self) -> None:
        ends = [("", "None: insert missing rows, or restore columns"), (NOW, "Now: the live database")]
        if self.server is not None:
            ends.append((TIME, "A point in time"))
        ends += [(pk, f"The {SourceDisplay(each).label}") for pk, each in self.later_backups.items()]
        until = self.fields["until"]
        assert isinstance(until, forms.ChoiceField)  # noqa: S101
        until.choices = ends

    def full_clean(self) -> None:
        """Validate without the fields of the source that is not selected, which the page hides."""
        fields, hidden = self.fields, SOURCE_FIELDS[TIME if self.kind == BACKUP else BACKUP]
        hidden = hidden - SOURCE_FIELDS[self.kind]
        self.fields = {name: field for name, field in fields.items() if name not in hidden}
        super().full_clean()
        self.fields = fields

    def clean(self) -> dict[str, Any]:
        values = super().clean()
        if self.server is None or values.get("until") != TIME or "until_at" not in values:
            return values
        if not values["until_at"]:
            self.add_error("until_at", "Enter the time at which the period ends.")
            return values
        zone = get_zone(values.get("timezone") or timezone.get_current_timezone_name())
        try:
            values["until_at"] = resolve_time(self.server, values["until_at"], zone)
        except ServiceError as error:
            self.add_error("until_at", with_labels(str(error)))
        return values

    @property
    def kind(self) -> str:
        """The selected kind of source."""
        chosen = self.data.get("source")
        return str(chosen) if chosen in self.sources.kinds else self.sources.kinds[0]

    @property
    def asks_for_key(self) -> bool:
        return self.may_need_key or any(map(needs_private_key, self.later_backups.values()))

    @property
    def is_advanced_open(self) -> bool:
        is_filled = any(self[name].value() for name in ADVANCED if name in self.fields)
        return is_filled or bool(self.sources.groups) or self.options.is_customized_beyond(())

    @property
    def policy_fields(self) -> list[forms.BoundField]:
        """The fields of the policy, with the switches last."""
        names = [name for name in POLICY_FIELDS if name in self.fields]
        return [self[name] for name in sorted(names, key=lambda name: CHOICES[name].is_switch)]

    def order(self) -> RepairOrder:
        """Return the preview that the two valid forms ask for. May raise `USER_ERRORS`."""
        values = self.cleaned_data
        choices = orders.read_repair_choices(
            preview=True,
            options=self.options.cleaned_data["given"],
            keys=values["private_key"],
            groups=self.sources.groups if values["same_groups"] else (),
            **{name: values[name] for name in (*SELECTION, *POLICY_FIELDS) if name in values},
        )
        return self._with_end(self._without_end(choices))

    def _without_end(self, choices: orders.RepairChoices) -> RepairOrder:
        values, server, by = self.cleaned_data, self.server, current_user(self.request)
        if server is None or self.kind == BACKUP:
            return orders.build_backup_repair(values["backup"], values["database"], choices)
        if self.kind == TRANSACTION:
            return orders.build_revert(server, values["database"], choices, self.sources.transactions, by=by)
        point = self.sources.point
        return orders.build_time_repair(
            server,
            values["database"],
            choices,
            named=server.name,
            source_database=values.get("source_database") or self.initial["source_database"] or None,
            moment=values.get("at"),
            before=point.public_id if point else None,
            by=by,
            notify=partial(messages.info, self.request),
        )

    def _with_end(self, order: RepairOrder) -> RepairOrder:
        end = self.cleaned_data.get("until")
        if not end:
            return order
        if end == TIME and self.server is not None:
            return orders.until_time(
                order,
                self.server,
                self.cleaned_data["until_at"],
                named=order.database.name,
                by=current_user(self.request),
                notify=partial(messages.info, self.request),
            )
        return orders.until_state(order, State() if end == NOW else State(self.later_backups[end]))
