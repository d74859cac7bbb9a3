"""The page for backing up databases with custom options, presets and a command preview."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.db import transaction
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.pages.backups.detail import expected_version, format_dump_command
from dashboard.pages.backups.forms import BackupForm
from dashboard.pages.common.base import OwnedAdmin, current_user, requested_row
from dashboard.pages.common.option_form import initial_values, submitted_values
from dashboard.pages.common.views import render_page
from jobs.backup.enqueue import original_recipients, original_storage_id
from jobs.catalog.expiry import KeepOptions
from jobs.catalog.storages import destination_error
from jobs.models import BackupJob, Database
from jobs.services import enqueue_backup
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.options import FIELDS, PRESET_LABELS
from pgbr.util.text import join_first

MAX_NAMES_SHOWN = 5
STORAGE_KEYS_ONLY = (
    "This form encrypts the backup only if its storage or the database's other backups are encrypted. To use "
    "the earlier job's encryption recipients, click Re-run on its page."
)


@dataclass(frozen=True)
class CommandPreview:
    """A preview of a pg_dump command line.

    `names` lists the databases that it applies to, and is empty if it applies to all of them.
    """

    names: str
    line: str


def backup_wizard(
    owner: OwnedAdmin[Database], request: HttpRequest, databases: list[Database]
) -> HttpResponseBase:
    """Show the backup form, or handle its submission.

    A POST enqueues the backups, unless its `step` is "check" (validate only) or "preset:NAME" (apply a
    preset). With `?like=<id>`, the form starts with the options of that earlier backup.
    """
    if request.method != "POST":
        earlier = requested_row(request, "like", BackupJob)
        initial = _initial_from(earlier) if earlier else {}
        if earlier and original_recipients(earlier):
            messages.warning(request, STORAGE_KEYS_ONLY)
        return _render_form(owner, request, databases, BackupForm(databases, initial=initial))
    step, _, what = request.POST.get("step", "go").partition(":")
    form = BackupForm(databases, request.POST)
    if step == "preset":
        preset = BackupForm.with_preset(submitted_values(form), what)
        return _render_form(owner, request, databases, BackupForm(databases, initial=preset))
    if form.is_valid() and step != "check":
        return _enqueue(request, databases, form.cleaned_data)
    return _render_form(owner, request, databases, form)


def queued_message(words: str, job: UUID) -> SafeString:
    """Return `words` as HTML, followed by a link to a queued backup, which no list shows yet."""
    return format_html(
        '{} <a href="{}">View job</a>', words, reverse("admin:jobs_backupjob_change", args=[job])
    )


def _initial_from(earlier: BackupJob) -> dict[str, Any]:
    keep = asdict(KeepOptions.for_rerun(earlier))
    return initial_values(FIELDS, earlier.flags) | keep | {"storage": original_storage_id(earlier.pk)}


def _render_form(
    owner: OwnedAdmin[Database], request: HttpRequest, databases: list[Database], form: BackupForm
) -> HttpResponseBase:
    commands = _preview_commands(form, databases)
    names = join_first([database.name for database in databases], MAX_NAMES_SHOWN)
    # Live validation requests, sent while the user types, get status 200 with the errors in the page.
    invalid = bool(form.errors) and "live" not in request.POST
    return render_page(
        owner, request, "backups/wizard.html", f"Back up {names}", invalid=invalid,
        form=form, forms={"options": form}, commands=commands, presets=PRESET_LABELS, databases=databases,
        refusal="" if form.is_bound else max(destination_error(each.storage) for each in databases),
    )  # fmt: skip


@transaction.atomic
def _enqueue(request: HttpRequest, databases: list[Database], chosen: dict[str, Any]) -> HttpResponseBase:
    by = current_user(request)
    options = {name: chosen[name] for name in ("storage", "label", "pin", "expire_days")}
    jobs = [enqueue_backup(each, chosen["given"], by=by, **options) for each in databases]
    if len(jobs) == 1:  # The job's page shows its live status, which a message could contradict.
        return redirect("admin:jobs_backupjob_change", jobs[0])
    for database, job in zip(databases, jobs, strict=True):
        messages.success(request, queued_message(f"A backup of {database.name} was requested.", job))
    return redirect("admin:jobs_backupjob_changelist")


def _preview_commands(form: BackupForm, databases: Sequence[Database]) -> list[CommandPreview]:
    """Return the distinct pg_dump command lines that the form would run for the databases.

    The list is empty if the form is invalid. If a database's client tools are too old for an option, add the
    error to that option's field.
    """
    try:
        flags = _form_flags(form, databases)
    except InvalidFlags:
        return []
    names: dict[str, list[str]] = {}
    for database in databases:
        try:
            names.setdefault(format_dump_command(flags, expected_version(database)), []).append(database.name)
        except InvalidFlags as error:
            if form.is_bound:
                for problem in error.problems:
                    flag, _, _ = problem.partition(" ")
                    form.add_problem(f"{flag}: {database.name}: {problem}")
            return []
    if len(names) == 1:
        return [CommandPreview("", line) for line in names]
    return [CommandPreview(", ".join(found[:MAX_NAMES_SHOWN]), line) for line, found in names.items()]


def _form_flags(form: BackupForm, databases: Sequence[Database]) -> DumpFlags:
    """Return the pg_dump flags set in the form, or its initial flags if it is unbound.

    Raise InvalidFlags if they are invalid.
    """
    if not form.is_bound:
        shown = {name: form[name].value() for name in form.fields if form[name].value() is not None}
        form = type(form)(databases, shown)
    if not form.is_valid():
        raise InvalidFlags([])
    return DumpFlags.from_dict(form.cleaned_data["given"])
