"""Forms for pg_dump's options, generated from the option list, for backups and schedules."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from django import forms

from jobs.admin.common.option_form import Flags, OptionForm
from jobs.catalog.storages import usable_storages
from jobs.models import Database, Storage
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.options import FIELDS, MANUAL, PRESETS
from jobs.pgtools.options import AUTO, Field


class DumpForm(OptionForm):
    """A form for pg_dump's options.

    `cleaned_data["given"]` holds the flags in the format that `jobs.services.enqueue_backup` accepts.
    """

    options: ClassVar[Sequence[Field]] = FIELDS
    flags = DumpFlags
    manual = MANUAL
    presets = PRESETS
    either = {"": "Default", "yes": "Include", "no": "Exclude"}
    sections: ClassVar[Mapping[str, str]] = {
        "common": "",
        "what": "Contents",
        "how": "Output",
        "advanced": "Advanced",
    }

    def build_flags(self, values: Mapping[str, Any]) -> Flags:
        # A browser always submits a format, so the default one counts as not given.
        if values.get("jobs") == AUTO and values.get("format") == DumpFlags.format:
            values = {**values, "format": "directory"}
        return super().build_flags(values)


class BackupForm(DumpForm):
    """The pg_dump options and the storage for a one-off backup."""

    storage = forms.ModelChoiceField(
        Storage.objects.none(),
        required=False,
        empty_label="Default (the database's storage)",
        label="Storage",
    )

    def __init__(self, databases: Sequence[Database], *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        storage = self.fields["storage"]
        assert isinstance(storage, forms.ModelChoiceField)  # noqa: S101
        usable = Storage.objects.all()
        for owner in {database.user for database in databases}:
            usable = usable.filter(pk__in=usable_storages(owner))
        storage.queryset = usable
        storage.help_text = "Applies to this backup only."
