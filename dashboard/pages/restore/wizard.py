"""The wizard for restoring a backup or an upload."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.utils import timezone

from dashboard.pages.common.base import OwnedAdmin, requested_row
from dashboard.pages.common.option_form import initial_values, to_flag_value
from dashboard.pages.common.option_labels import MISSING_ROLES_CHOICES, MODE_CHOICES
from dashboard.pages.restore.base_wizard import BaseWizard, Forms, Initial, format_table_count
from dashboard.pages.restore.detail import describe_restore_options
from dashboard.pages.restore.forms import (
    KeyForm,
    RestoreOptionsForm,
    RestoreTargetForm,
    only_database_id,
    with_values,
)
from dashboard.pages.restore.selected_tables import SelectedObjects
from dashboard.pages.restore.source import Alternatives, SourceDisplay, SourceRow, repair_url
from jobs.access.teams import visible_teams
from jobs.catalog.encryption import needs_private_key
from jobs.errors import ServiceError
from jobs.kinds import REFRESH, RESTORE
from jobs.models import Database, RestoreJob, Upload
from jobs.requests.build import Choices, build_restore
from jobs.restore.check import CheckResult, dated_name, list_database_names, unused_name
from jobs.restore.enqueue import RestoreOrder, require_dump
from pgbr.postgres.restore.options import PLAIN_SQL_OPTIONS, RESTORE_FIELDS, SELECTION_OPTIONS

ALL_OPTIONS = frozenset(field.name for field in RESTORE_FIELDS)
OTHER_ACCOUNTS_HELP = (
    " Only the databases of the upload's owner are listed. For another team's database, click "
    "“Restore from file” on its Backups tab."
)


class RestoreWizard(BaseWizard):
    template = "restore/wizard.html"
    review_template = "restore/review.html"
    kind = "restore"

    def __init__(self, owner: OwnedAdmin[Any], request: HttpRequest, source: SourceDisplay) -> None:
        super().__init__(owner, request)
        self.source = source
        self.needs_key = needs_private_key(source.row)

    def dispatch(self) -> HttpResponseBase:
        return self._render_selection() if self.request.POST.get("step") == "pick" else super().dispatch()

    def is_review(self) -> bool:
        return self.source.is_backup and super().is_review()  # Nothing is proposed for an upload.

    def build_forms(self, data: Any = None, initial: Initial | None = None) -> Forms:
        values = initial or {}
        row = self.source.row
        only = PLAIN_SQL_OPTIONS if self.source.format == "plain" else ALL_OPTIONS
        databases = row.databases if isinstance(row, Upload) else None
        if self.source.format and databases is None:
            only -= {"source_database"}
        key = {"key": KeyForm(self.request, self.source.row, data, initial=values.get("key"))}
        options = RestoreOptionsForm(
            data, initial=values.get("options"), only=only, databases=databases or ()
        )
        if self.source.format == "plain":  # The check may preselect it, which must be visible.
            options.placed_elsewhere |= {"role"}
        target = RestoreTargetForm(row.user_id, data, initial=values.get("target"))
        if isinstance(row, Upload) and visible_teams(self.by).exclude(account_id=row.user_id).exists():
            target.fields["database"].help_text += OTHER_ACCOUNTS_HELP
        return {
            **(key if self.needs_key else {}),
            "target": target,
            "options": options,
        }

    def initial(self) -> Initial:
        """Return the restore form's initial values, taken from the query string.

        `?like=<restore id>` copies an earlier restore. `?database=<id>` and `?mode=` select the target, and
        `?tables=` and the other selection options select objects. `?missing_roles=` sets that option.
        """
        earlier = requested_row(self.request, "like", RestoreJob)
        if earlier is not None:
            target = {"database": earlier.database_id, "mode": earlier.mode, "name": earlier.target_name}
            return {"target": target, "options": initial_values(RESTORE_FIELDS, earlier.flags)}
        own = self.source.database
        choices = Database.objects.filter(user_id=self.source.row.user_id)
        database = self.request.GET.get("database") or (own.pk if own else only_database_id(choices))
        mode = self.request.GET.get("mode")
        selection = {name: self.request.GET.getlist(name) for name in SELECTION_OPTIONS}
        options: dict[str, Any] = {name: given for name, given in selection.items() if given}
        if (roles := self.request.GET.get("missing_roles")) in MISSING_ROLES_CHOICES:
            options["missing_roles"] = roles
        return {
            "target": {"database": database} | ({"mode": mode} if mode in MODE_CHOICES else {}),
            "options": initial_values(RESTORE_FIELDS, options),
        }

    def build_request(self, forms: Forms, choices: Choices) -> RestoreOrder:
        return build_restore(self.source.row, forms["target"].cleaned_data["database"], choices)

    def preselect(self, data: Any, check: CheckResult) -> Any:
        role = check.suggested_role
        previous = data.get("suggested_role", "")
        is_users_choice = data.get("role", "") not in ("", previous)
        if role == previous or is_users_choice:
            return None
        return with_values(data, {"role": role, "suggested_role": role})

    def new_database_name(self, forms: Forms) -> str:
        """Return an unused name that is based on the dump's name and date."""
        base = forms["options"].cleaned_data["given"].get("source_database") or self.source.base_name
        taken = list_database_names(forms["target"].cleaned_data["database"], by=self.by)
        return unused_name(dated_name(base, timezone.localtime(self.source.taken_at)), taken)

    def summary_rows(self, order: RestoreOrder, check: CheckResult) -> list[tuple[str, str]]:
        words, _ = describe_restore_options(self._unsaved_job(order), self.source)
        return [*self.source.details, ("Dump contains", format_table_count(check)), ("To restore", words)]

    def effect(self, order: RestoreOrder, check: CheckResult) -> str:
        selected = SelectedObjects.from_flags(order.flags)
        if not selected:
            return super().effect(order, check)
        target = f"{order.target_name} at {check.host}"
        if new_name := order.flags.get("as_table"):
            return f"pgbr will restore {selected} as {new_name} in {target}."
        if check.preflight and check.preflight.tables:
            if not check.preflight.tables.replaced:
                return f"pgbr will restore {selected} in {target}."
            return f"pgbr will restore {selected} in {target}, replacing any current rows."
        if order.mode == "replace":
            return f"pgbr will replace the whole database {target}, but restore only {selected}."
        return f"{super().effect(order, check)} It will restore only {selected}."

    def is_advanced_open(self, forms: Forms) -> bool:
        # The Source step shows the selected tables and schemas.
        return self._options_form(forms).is_customized_beyond(
            ("tables", "schemas", *self._options_form(forms).placed_elsewhere)
        )

    def command(self, order: RestoreOrder, check: CheckResult) -> str:
        return "" if check.in_place else describe_restore_options(self._unsaved_job(order), self.source)[1]

    def context(self, forms: Forms) -> dict[str, Any]:
        selection = self._selection(forms)
        has_other_options = self._options_form(forms).is_customized_beyond(SELECTION_OPTIONS)
        selected, name = SelectedObjects.from_flags(selection), self.source.name
        return {
            "title": f"Restore {selected.short} from {name}" if selected else f"Restore {name}",
            "selected": selected,
            "source": self.source,
            "repair_url": self.source.is_backup and repair_url(selected.tables, backup=self.source.row.pk),
            "others": Alternatives(self.source, forms["target"], selection, has_other_options),
            "has_presets": "no_owner" in forms["options"].fields,
        }

    def _selection(self, forms: Forms) -> dict[str, list[str]]:
        """Return the table and schema patterns in the options form, which may be unbound or invalid."""
        form = self._options_form(forms)
        fields = [field for field in form.shown if field.name in SELECTION_OPTIONS]
        return {field.name: to_flag_value(field, str(form[field.name].value() or "")) for field in fields}

    def _render_selection(self) -> HttpResponseBase:
        """Show the restore form, filled with the tables and schemas selected on the contents page.

        The selection is sent by POST because it can be too long for a URL.
        """
        sent = self.request.POST
        schemas, tables = sent.getlist("schemas"), sent.getlist("tables")
        if schemas and tables:  # Given both, pg_restore would restore only these tables within these schemas.
            tables += [f"{schema}.*" for schema in schemas]
            schemas = []
            messages.warning(
                self.request,
                "You selected both tables and schemas, so only the tables of those schemas are restored.",
            )
        picked = {"schemas": schemas, "tables": tables}
        if not any(picked.values()):
            messages.error(self.request, "Select at least one table or schema to restore.")
            return redirect(self.source.contents)
        values = self.initial()
        mode = sent.get("mode", "")
        name = sent.get("name", "") if mode == "new" else ""
        values["target"] |= {"mode": mode, "name": name, "suggested": name}
        values["options"] = initial_values(RESTORE_FIELDS, picked)
        return self._render_with_values(values, check=mode == "new" or bool(tables))

    def _render_with_values(self, values: Initial, *, check: bool) -> HttpResponseBase:
        """Show the filled forms, but skip the checks until a required private key has been entered."""
        has_key = not self.needs_key or any(values.get("key", {}).values())
        return super()._render_with_values(values, check=check and has_key)

    def _unsaved_job(self, order: RestoreOrder) -> RestoreJob:
        return RestoreJob(
            kind=RESTORE, mode=order.mode, target_name=order.target_name, flags=dict(order.flags)
        )


def restore_view(owner: OwnedAdmin[Any], request: HttpRequest, row: SourceRow) -> HttpResponseBase:
    """Show the restore wizard for a backup or upload."""
    source = SourceDisplay(row)
    try:
        require_dump(row)
    except ServiceError as error:
        messages.error(request, str(error))
        return redirect(source.page)
    if not source.usable:
        messages.error(request, f"The {source.label} cannot be restored because it has no stored file.")
        return redirect(source.page)
    if (earlier := requested_row(request, "like", RestoreJob)) and earlier.kind is REFRESH:
        messages.error(request, "A restore would not run the SQL of this refresh. Edit its schedule instead.")
        return redirect(earlier.kind.url(earlier.pk))
    return RestoreWizard(owner, request, source).dispatch()
