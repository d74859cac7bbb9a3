"""The forms that preview a repair and apply the preview."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any

from django import forms
from django.contrib import messages
from django.http import HttpRequest

from dashboard.pitr.time_form import OptionalKeyForm, PointInTimeForm
from jobs.admin.common.base import current_user
from jobs.admin.common.option_labels import REPAIR_LABELS
from jobs.admin.common.secret_inputs import NO_AUTOFILL_ATTRS
from jobs.admin.restores.forms import DatabaseChoice, RestoreOptionsForm
from jobs.admin.restores.repair_undo import ConflictsForm, NamesField
from jobs.admin.restores.source import SourceDisplay
from jobs.catalog.encryption import needs_private_key
from jobs.models import BackupJob, Database, PitrServer
from jobs.orders import repair as orders
from jobs.repair.order import RepairOrder
from jobs.restore.rows.report import Report
from jobs.util.text import quote_identifier

BACKUP, TIME, TRANSACTION = "backup", "time", "transaction"
# The fields that only some kinds of source have.
SOURCE_FIELDS = {
    BACKUP: {"backup", "tables", "columns", "where"},
    TIME: {"at", "timezone", "source_database", "tables", "columns", "where"},
    TRANSACTION: set(),
}
OPTION_HELP = {
    "role": "Change the rows as this role (SET ROLE). It must own the tables.",
    "lock_timeout": "Seconds to wait for each table's lock. 0: no limit.",
    "keep_days": "Number of days for which the repair can be undone. 0: no time limit.",
}


@dataclass(frozen=True)
class Sources:
    """The sources that the form offers, and the databases that it can write to."""

    targets: list[Database]
    backups: list[BackupJob]
    server: PitrServer | None = None
    transaction: str = ""

    @property
    def kinds(self) -> list[str]:
        if self.transaction:
            return [TRANSACTION]
        return [kind for kind, offered in ((BACKUP, self.backups), (TIME, self.server)) if offered]


class LinesField(forms.CharField):
    """A list with one entry per line. Spaces around an entry are kept only without `strip`."""

    def __init__(self, option: str, help_text: str, *, required: bool = False, strip: bool = True) -> None:
        widget = forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 2})
        label = REPAIR_LABELS[option]
        super().__init__(label=label, help_text=help_text, required=required, strip=strip, widget=widget)

    def clean(self, value: Any) -> list[str]:
        lines = super().clean(value).replace("\r", "").split("\n")
        return [line.strip() if self.strip else line for line in lines if line.strip()]


class RepairOptionsForm(RestoreOptionsForm):
    """The options of a restore that also apply to a repair."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, only=frozenset(OPTION_HELP), **kwargs)
        for name, text in OPTION_HELP.items():
            self.fields[name].help_text = text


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
    tables = LinesField("table", "One name or pattern per line, such as public.orders.", required=True)
    columns = LinesField(
        "column",
        "Leave blank to insert the missing rows. To restore old values instead, enter one column per line. "
        "A dropped column is created again.",
    )
    where = LinesField(
        "where",
        "Optional. One COLUMN=VALUE per line, such as customer_id=42. It is compared with the old rows.",
        strip=False,
    )
    database = DatabaseChoice(
        Database.objects.none(),
        label="Database",
        empty_label="Select a database",
        help_text="The repair connects as this database's role, which must own the tables. To use another "
        "role, add the database to pgbr again with its credentials.",
    )
    keep_tables = LinesField(
        "keep-table", "Tables that are not changed, such as an audit log. One name or pattern per line."
    )
    keep_columns = LinesField(
        "keep-column", "Columns in which a later write is kept and is no conflict, such as updated_at."
    )

    def __init__(self, request: HttpRequest, sources: Sources, *args: Any, **kwargs: Any) -> None:
        super().__init__(request, sources.server, *args, **kwargs)
        self.sources = sources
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
        offered = {name for kind in sources.kinds for name in SOURCE_FIELDS[kind]}
        for name in (SOURCE_FIELDS[BACKUP] | SOURCE_FIELDS[TIME]) - offered:
            del self.fields[name]
        if len(sources.kinds) == 1:
            del self.fields["source"]

    def full_clean(self) -> None:
        """Validate without the fields of the source that is not selected, which the page hides."""
        fields, hidden = self.fields, SOURCE_FIELDS[TIME if self.kind == BACKUP else BACKUP]
        hidden = hidden - SOURCE_FIELDS[self.kind]
        self.fields = {name: field for name, field in fields.items() if name not in hidden}
        super().full_clean()
        self.fields = fields

    @property
    def kind(self) -> str:
        """The selected kind of source."""
        chosen = self.data.get("source")
        return str(chosen) if chosen in self.sources.kinds else self.sources.kinds[0]

    @property
    def asks_for_key(self) -> bool:
        return self.may_need_key or any(map(needs_private_key, self.sources.backups))

    @property
    def is_advanced_open(self) -> bool:
        kept = (self["keep_tables"].value(), self["keep_columns"].value())
        return any(kept) or self.options.is_customized_beyond(())

    def order(self) -> RepairOrder:
        """Return the preview that the two valid forms ask for. May raise `USER_ERRORS`."""
        values, server, by = self.cleaned_data, self.server, current_user(self.request)
        lists = ("tables", "columns", "where", "keep_tables", "keep_columns")
        choices = orders.read_repair_choices(
            preview=True,
            options=self.options.cleaned_data["given"],
            keys=values["private_key"],
            **{name: values.get(name, []) for name in lists},
        )
        if server is None or self.kind == BACKUP:
            return orders.build_backup_repair(values["backup"], values["database"], choices)
        if self.kind == TRANSACTION:
            return orders.build_revert(server, values["database"], choices, self.sources.transaction, by=by)
        return orders.build_time_repair(
            server,
            values["database"],
            choices,
            named=server.name,
            source_database=values["source_database"],
            moment=values["at"],
            by=by,
            notify=partial(messages.info, self.request),
        )


class ApplyForm(OptionalKeyForm, ConflictsForm):
    """A form for what to leave alone when a preview is applied. It offers what `report` suggests."""

    keep_tables = NamesField(
        label=REPAIR_LABELS["keep-table"],
        required=False,
        help_text="These tables are not changed. Select an audit log to keep its record of the mistake.",
    )

    def __init__(self, request: HttpRequest, report: Report, *args: Any) -> None:
        super().__init__(request, *args)
        self.offer_columns(report)
        # A name with more dots does not show where its schema ends.
        names = [table.name for table in report.tables if table.name.count(".") == 1]
        patterns = {".".join(map(quote_identifier, name.split("."))): name for name in names}
        self.offer("keep_tables", patterns if len(report.tables) > 1 else {})

    def choices(self, *, preview: bool) -> orders.RepairChoices:
        values = {name: self.cleaned_data[name] for name in ("keep_columns", "keep_tables", "skip_conflicts")}
        return orders.read_repair_choices(preview=preview, keys=self.cleaned_data["private_key"], **values)
