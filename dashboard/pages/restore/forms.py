"""Forms for the target and the pg_restore options of restores and migrations."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any
from uuid import UUID

from django import forms
from django.core.exceptions import ValidationError
from django.db.models import QuerySet
from django.http import HttpRequest

from dashboard.pages.common import secret_inputs
from dashboard.pages.common.option_form import OptionForm
from dashboard.pages.common.option_labels import (
    AUTOMATIC,
    MISSING_ROLES_CHOICES,
    MODE_CHOICES,
    MODE_LABEL,
    PRIVATE_KEY_LABEL,
    TARGET_NAME_LABEL,
)
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS, WriteOnlyTextarea
from jobs.access.roles import owner_label
from jobs.catalog.encryption import require_key, source_recipients
from jobs.models import BackupJob, Database, Upload
from jobs.services import ServiceError
from jobs.target.names import name_problem
from pgbr.crypto import age
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import MANUAL, PGBR_OPTIONS, PRESETS, RESTORE_FIELDS, SELECTION_OPTIONS

MODE_DESCRIPTIONS = {
    "replace": "replace the database",
    "new": "restore into a new database",
    "empty": "restore into an empty database",
    "existing": "restore into an existing database",
    "refresh": "replace the database on a schedule",
    "drill": "drill in a temporary database",
}


class RestoreOptionsForm(OptionForm):
    options = RESTORE_FIELDS
    flags = RestoreFlags
    manual = MANUAL
    presets = PRESETS
    either = {"": "Automatic", "yes": "Yes", "no": "No"}
    own = PGBR_OPTIONS - {"create", *SELECTION_OPTIONS}  # pg_restore has options like these.
    words = MISSING_ROLES_CHOICES
    # These belong to the choice of the target.
    placed_elsewhere = frozenset({"missing_roles", "advance_sequences"})
    sections = {
        "common": "",
        "what": "Objects to restore",
        "how": "Restore behavior",
        "advanced": "Other restore options",
    }

    def __init__(self, *args: Any, databases: Sequence[str] = (), **kwargs: Any) -> None:
        """`databases` are those of a pg_dumpall file. The page then shows their list outside the groups."""
        super().__init__(*args, **kwargs)
        self.databases = databases
        if databases:
            prompt = [("", "Select a database")] if len(databases) > 1 else []
            choices = [*prompt, *((name, name) for name in databases)]
            self.fields["source_database"].widget = forms.Select(choices=choices)
            self.placed_elsewhere |= {"source_database"}


def with_values(data: Any, values: Mapping[str, str]) -> Any:
    """Return a copy of form data (a QueryDict or a dict) with some values replaced."""
    changed = data.copy()
    for name, value in values.items():
        changed[name] = value
    return changed


def hidden_fields(values: Mapping[str, Any]) -> list[tuple[str, Any]]:
    """Return the names and values that a browser would submit for fields with these values."""
    lists = {name: value if isinstance(value, list) else [value] for name, value in values.items()}
    return [
        (name, one) for name, each in lists.items() for one in each if one is not None and one is not False
    ]


if TYPE_CHECKING:
    DatabaseField = forms.ModelChoiceField[Database]
else:
    DatabaseField = forms.ModelChoiceField


class DatabaseChoice(DatabaseField):
    """A database selector whose labels include the host and, for other users' databases, the owner.

    `viewer_id` is the id of the user whose own databases are shown without an owner. If it is None, all
    choices belong to one user and no owner is shown.
    """

    def __init__(self, *args: Any, viewer_id: int | None = None, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.viewer_id = viewer_id

    def label_from_instance(self, obj: Database) -> str:
        facts = obj.facts if isinstance(obj.facts, dict) else {}
        where = f" at {facts['host']}" if facts.get("host") else ""
        owner = f" (owner: {owner_label(obj.user)})" if self.viewer_id not in (None, obj.user_id) else ""
        return f"{obj.name}{owner}{where}{' (protected)' if obj.protected else ''}"


def only_database_id(databases: QuerySet[Database]) -> UUID | None:
    """Return the id of the only database, to preselect it, or None if there is not exactly one."""
    found = list(databases.values_list("pk", flat=True)[:2])
    return found[0] if len(found) == 1 else None


class DatabaseNameField(forms.CharField):
    """A database's name in PostgreSQL. Spaces are part of the name, unless it has nothing else."""

    def to_python(self, value: Any) -> str:
        name = str(value or "")
        if name.strip() and (problem := name_problem(name)):
            raise ValidationError(problem)
        return name if name.strip() else ""


class DestinationForm(forms.Form):
    """A form for the restore mode and the name of the target database."""

    mode = forms.ChoiceField(
        label=MODE_LABEL,
        choices=list(MODE_CHOICES.items()),
        required=False,
        widget=forms.RadioSelect,
        initial=AUTOMATIC,
    )
    name = DatabaseNameField(
        label=TARGET_NAME_LABEL,
        required=False,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="Leave blank to use the database above. In the mode “New database”, pgbr generates a name.",
    )
    # The name that pgbr suggested for a new database. It is discarded if another mode is selected.
    suggested = forms.CharField(required=False, widget=forms.HiddenInput)
    # The mode that the last check selected on the user's behalf. The next check selects it afresh.
    automatic_mode = forms.CharField(required=False, widget=forms.HiddenInput)

    @property
    def chosen_mode(self) -> str:
        """The restore mode that the user selected, or "" if the preflight checks are to choose it."""
        mode = str(self["mode"].value() or AUTOMATIC)
        return AUTOMATIC if mode == self["automatic_mode"].value() else mode

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        name = values.get("name")
        if name and values.get("mode") != "new" and name == values.get("suggested"):
            values["name"] = ""
            cleared = {self.add_prefix("name"): "", self.add_prefix("suggested"): ""}
            self.data = with_values(self.data, cleared)
        return values


class RestoreTargetForm(DestinationForm):
    """A form for the target of a restore, offering the databases of the user who owns the dump."""

    database = DatabaseChoice(
        Database.objects.none(),
        label="Database",
        empty_label="Select a database",
        help_text="The restore uses this database's server and credentials.",
    )
    # The role that the last check preselected. It is not preselected again once the user has removed it.
    suggested_role = forms.CharField(required=False, widget=forms.HiddenInput)
    field_order = ["database", "mode", "name", "suggested"]

    def __init__(self, owner_id: int, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        field = self.fields["database"]
        assert isinstance(field, forms.ModelChoiceField)  # noqa: S101
        field.queryset = Database.objects.filter(user_id=owner_id).order_by("name")


class KeyForm(forms.Form):
    """A form for the private key of an encrypted backup or upload, used for one restore only.

    The key is write-only: it is stored in the session, and the page carries only a token that refers to it.
    """

    private_key = forms.CharField(
        label=PRIVATE_KEY_LABEL, required=False, widget=WriteOnlyTextarea({"rows": 2})
    )
    kept_key = forms.CharField(required=False, widget=forms.HiddenInput)

    def __init__(self, request: HttpRequest, source: BackupJob | Upload, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.request, self.source = request, source

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        new = str(values.get("private_key") or "").strip()
        given = new or secret_inputs.load_secret(self.request, values.get("kept_key") or "")
        if not given:
            self.add_error("private_key", "Enter the private key to decrypt this dump.")
            return values
        try:
            values["keys"] = age.parse_private_keys(given)
            require_key(self.source, values["keys"])
        except (age.InvalidAgeKey, ServiceError) as error:
            self.add_error("private_key", str(error))
            return values
        if new:
            token = secret_inputs.store_secret(self.request, new)
            self.data = with_values(self.data, {"private_key": "", "kept_key": token})
        return values

    def recipients(self) -> list[str]:
        return source_recipients(self.source)

    def key_help(self) -> str:
        if secret_inputs.load_secret(self.request, self["kept_key"].value() or ""):
            return "The key was accepted for this restore. Leave this field blank to use it."
        return (
            f"The key is one line that starts with {age.PRIVATE_KEY_PREFIX}. "
            "It is used only for this restore and is deleted when the restore ends."
        )
