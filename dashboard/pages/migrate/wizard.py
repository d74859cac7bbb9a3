"""The wizard for migrating a database to another server."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from uuid import UUID

from django.utils import timezone

from dashboard.pages.common import secret_inputs
from dashboard.pages.common.base import requested_row
from dashboard.pages.common.option_form import initial_values
from dashboard.pages.common.option_labels import STAGED, STREAM
from dashboard.pages.migrate.forms import (
    EXCLUDED_DUMP_OPTIONS,
    EndpointForm,
    MigrationDumpForm,
    MigrationTargetForm,
)
from dashboard.pages.restore.base_wizard import (
    BaseWizard,
    Forms,
    Initial,
    PreflightDisplay,
    format_table_count,
)
from dashboard.pages.restore.forms import RestoreOptionsForm
from dashboard.pages.restore.source import describe_restored_scope
from jobs.access.secrets import decrypt
from jobs.connections.conninfo import conninfo_for, parse_connection
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import Database, MigrationJob
from jobs.requests.build import Choices, build_migration, needs_new_database
from jobs.restore.check import CheckResult, dated_name, list_database_names, unused_name
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.dump.options import FIELDS
from pgbr.postgres.dump.scope import scope_of
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import MIGRATION_FIELDS

OFFERED_RESTORE_OPTIONS = frozenset(field.name for field in MIGRATION_FIELDS)


class MigrationWizard(BaseWizard):
    template = "migrate/wizard.html"
    review_template = "migrate/review.html"
    kind = "migration"

    def build_forms(self, data: Any = None, initial: Initial | None = None) -> Forms:
        values = initial or {}
        return {
            "source": EndpointForm(self.request, data, prefix="source", initial=values.get("source")),
            "target": MigrationTargetForm(self.request, data, prefix="target", initial=values.get("target")),
            "options": RestoreOptionsForm(data, initial=values.get("options"), only=OFFERED_RESTORE_OPTIONS),
            "dump": MigrationDumpForm(data, prefix="dump", initial=values.get("dump")),
        }

    def initial(self) -> Initial:
        """Return the migration form's initial values, taken from the query string.

        `?like=<migration id>` copies an earlier migration. `?source=` and `?target=` select databases by id.
        `?mode=new` selects a new database.
        """
        earlier = requested_row(self.request, "like", MigrationJob)
        if earlier is not None:
            return self._initial_from(earlier)
        initial: Initial = {side: {"database": self.request.GET.get(side)} for side in ("source", "target")}
        if self.request.GET.get("mode") == "new":
            initial["target"]["mode"] = "new"
        return initial

    def build_request(self, forms: Forms, choices: Choices) -> MigrationOrder:
        source, target = forms["source"].cleaned_data, forms["target"].cleaned_data
        dump, staged = forms["dump"].cleaned_data["given"], target["way"] == STAGED
        return build_migration(source["end"], target["end"], choices, dump, staged=staged, by=self.by)

    def new_database_name(self, forms: Forms) -> str:
        """Return the source's name, or a dated variant if that is taken."""
        base = self._conninfo(forms["source"].cleaned_data["end"]).dbname
        taken = list_database_names(forms["target"].cleaned_data["end"], by=self.by)
        return base if base not in taken else unused_name(dated_name(base, timezone.localtime()), taken)

    def summary_rows(self, order: MigrationOrder, check: CheckResult) -> list[tuple[str, str]]:
        source = self._conninfo(order.source)
        version = check.contents.server_version
        words = RestoreFlags.from_dict(order.restore_flags).describe()
        scope = scope_of(order.dump_flags)
        return [
            ("Database", source.dbname),
            ("Server", f"{source.host_label}, PostgreSQL {version}" if version else source.host_label),
            ("Scope", scope.description),
            ("Tables", format_table_count(check)),
            ("To restore", words or describe_restored_scope(scope)),
        ]

    def context(self, forms: Forms) -> dict[str, Any]:
        return {"title": "Migrate a database", "has_presets": True}

    def is_advanced_open(self, forms: Forms) -> bool:
        return forms["target"]["way"].value() not in (None, "", STREAM) or super().is_advanced_open(forms)

    def _choices(self, forms: Forms) -> Choices:
        """Give a new database that the user has not named a name that is still free."""
        choices = super()._choices(forms)
        source = forms["source"].cleaned_data["end"]
        target = forms["target"].cleaned_data["end"]
        if not needs_new_database(source, target, choices, by=self.by):
            return choices
        return replace(choices, name=self.new_database_name(forms))

    def _apply_suggestions(self, forms: Forms, preflight: PreflightDisplay) -> Forms:
        """Leave the mode on Automatic, because a rehearsal changes which one fits the target."""
        return super()._apply_suggestions(forms, preflight) if self._target_form(forms).chosen_mode else forms

    def _conninfo(self, end: Database | str) -> Conninfo:
        return conninfo_for(end) if isinstance(end, Database) else parse_connection(end, owner=self.by)

    def _initial_from(self, earlier: MigrationJob) -> Initial:
        flags = _dict_or_empty(earlier.flags)
        dump = _dict_or_empty(flags.get("dump"))
        restore = _dict_or_empty(flags.get("restore"))
        dump = {name: value for name, value in dump.items() if name not in EXCLUDED_DUMP_OPTIONS}
        method = STAGED if flags.get("staged") else STREAM
        target = {"mode": earlier.mode, "name": earlier.target_name, "way": method}
        return {
            "source": self._initial_endpoint(earlier.source_database_id, earlier.source_sealed_url),
            "target": self._initial_endpoint(earlier.target_database_id, earlier.target_sealed_url) | target,
            "options": initial_values(MIGRATION_FIELDS, restore),
            "dump": initial_values(FIELDS, dump),
        }

    def _initial_endpoint(self, database_id: UUID | None, encrypted_url: str) -> dict[str, Any]:
        """Return initial form values for the source or target of an earlier migration.

        A URL is stored in the session, and the form gets only a token that refers to it.
        """
        if database_id is not None or not encrypted_url:
            return {"database": database_id}
        try:
            url = decrypt(encrypted_url, "The URL of the earlier migration")
        except CannotDecrypt:
            return {}
        return {"kept": secret_inputs.store_secret(self.request, url)}


def _dict_or_empty(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}
