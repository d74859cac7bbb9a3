"""Application of a configuration file to one account, in one transaction.

A dry run makes the same changes and rolls them back. That is safe because resources write only to the
metadata database, and contact servers only after a commit.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from difflib import get_close_matches
from typing import Any

from django.contrib.auth.models import User
from django.db import transaction

from dashboard.accounts.initial_user import create_initial_superuser
from dashboard.config import prune as pruning
from dashboard.config.document import Document, InvalidConfig, format_key
from dashboard.config.entries import Contents, Entry, locate_error, read_entries
from dashboard.config.moved import refuse_moved
from dashboard.config.references import Key, own_rows, references, template_of
from dashboard.config.report import ApplyReport, Change, find_differences
from dashboard.config.retention import effective_policies, expiring_copies
from dashboard.config.status import APPLIED, OBJECT_TYPE, startup_errors
from dashboard.config.toml_text import format_value, without_defaults
from dashboard.resources.pitr import PITR
from dashboard.resources.schedules import SCHEDULES
from dashboard.resources.teams import TEAMS
from jobs.access.audit import record_event
from jobs.access.destructive import one_message
from jobs.access.roles import Role, is_team_account, owner_phrase, people, require_role
from jobs.access.teams import acting_user
from jobs.errors import Conflict, Forbidden, InvalidValue, ServiceError
from jobs.metadata.sql import fetch_rows
from jobs.models.pitr import PitrServer
from jobs.pitr.setup.connection_changes import collect_notes
from jobs.pitr.setup.grace import pending_deletions
from jobs.pitr.setup.options import PitrSettings
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from schedules.models import Schedule
from schedules.refresh.rules import blocker as refresh_blocker

LOCK_KEY = 0x70676272_636F6E66  # "pgbrconf" in ASCII.


@transaction.atomic
def apply_document(
    document: Document,
    *,
    name: str,
    username: str | None = None,
    team: str | None = None,
    dry_run: bool = False,
    prune: bool = False,
) -> ApplyReport:
    """Make an account's objects match a file, and mark them as managed by the file called `name`.

    An instance without users gets the superuser that the first login link is for. Raise `InvalidConfig` with
    every error found, or another `ServiceError` if the user cannot act.
    """
    contents = read_entries(document)
    if prune and not (contents.entries or contents.problems):
        message = "The file defines nothing, so --prune would delete everything that it manages."
        raise InvalidConfig(
            [document.problem((), f"{message} Delete those objects in the dashboard instead.")]
        )
    fetch_rows("SELECT pg_advisory_xact_lock(%(key)s)", {"key": LOCK_KEY})
    is_new_instance = not username and team is None and not User.objects.exists()
    user = create_initial_superuser() if is_new_instance else acting_user(username, team)
    require_role(user, Role.ADMIN)
    refuse_moved(document, contents, user)
    report = ApplyReport(name, user.get_username(), dry_run)
    if not contents.entries:
        report.warnings.append(
            f"{name} defines nothing. If it was exported, check that the export succeeded."
        )
    with one_message(), collect_notes() as notes:
        former_files = _Application(document, contents, user, report).run()
        pruning.handle_unlisted(user, contents.entries, report, delete=prune)
    transaction.on_commit(lambda: report.warnings.extend(notes))
    report.warnings += pruning.left_behind(user, former_files)
    if dry_run:
        transaction.set_rollback(True)
    elif report.changes or startup_errors(name):  # The event also clears those errors.
        record_event(APPLIED, OBJECT_TYPE, name, by=user, objects=len(report.changes))
    return report


class _Application:
    """The creation and update of a file's objects. It continues after an error, to report more of them."""

    def __init__(self, document: Document, contents: Contents, user: User, report: ApplyReport) -> None:
        self._document, self._entries, self._user, self._report = document, contents.entries, user, report
        self._problems, self._failed = list(contents.problems), set(contents.invalid)
        self._before: dict[Key, dict[str, Any]] = {}
        self._rows: dict[Key, Any] = {}
        self._servers_before = PitrServer.objects.in_bulk()  # also the disabled ones, which a file can resume

    def run(self) -> set[str]:
        """Apply the objects, and return the names of the other files that managed some of them."""
        postponed = []
        listed = {entry.key for entry in self._entries} | self._failed
        for entry in self._entries:
            values = entry.values
            # A database and its template schedule can refer to each other. The schedule comes in between.
            if (template := template_of(entry.key, values)) in listed and not self._exists(template):
                values = _without(values, "discovery")
                postponed.append(entry)
            self._save(entry, values)
        for entry in postponed:
            self._save(entry, entry.values)
        if self._problems:
            raise InvalidConfig(self._problems)
        return {self._finish(entry) for entry in self._entries} - {"", self._report.file}

    def _exists(self, key: Key) -> bool:
        section, name = key
        return own_rows(section, self._user).filter(name=name).exists()

    def _save(self, entry: Entry, values: dict[str, Any]) -> None:
        if entry.key in self._failed or references(entry.key, values) & self._failed:
            self._failed.add(entry.key)  # Its errors would only repeat the cause.
            return
        resource = entry.resource
        with self._collect_errors(entry.key):
            if resource is TEAMS:
                values = self._with_existing_members(entry)
            database = values.get("database") or entry.name
            if "database" in values and not self._exists(("databases", database)):
                raise InvalidValue("database", self._unknown_database(database))
            row = own_rows(resource.plural, self._user).filter(name=entry.name).first()
            if entry.key not in self._rows and row is not None:
                self._before[entry.key] = _read_if_possible(entry, row)
                self._warn_of_kept_settings(entry)
            if row is None:
                row = resource.create(values, by=self._user)
            elif isinstance(row, Schedule):
                policies = effective_policies(row)
                row = SCHEDULES.update(row, values, by=self._user, is_file=True)
                if effective_policies(row) not in (policies, None):
                    self._report.expiring += expiring_copies(row)
            else:
                row = resource.update(row, values, by=self._user)
            if row.name != entry.name:  # The next run would not find it.
                raise InvalidValue("name", "Remove the spaces at the start and end of the name.")
            self._rows[entry.key] = row

    def _with_existing_members(self, entry: Entry) -> dict[str, Any]:
        """Leave out members who have no account yet, so that the file also applies to a new instance."""
        if not self._user.is_superuser:
            raise Forbidden(
                "Only a superuser can define teams, and not in a file that is applied with --team."
            )
        if (members := entry.values["members"]) is None:
            return entry.values
        known = set(people().filter(username__in=members).values_list("username", flat=True))
        self._report.warnings += [
            f"{format_key((*entry.key, 'members', name))} was skipped, because there is no such user. "
            "Apply the file again once there is."
            for name in members
            if name not in known
        ]
        return entry.values | {"members": {name: role for name, role in members.items() if name in known}}

    def _warn_of_kept_settings(self, entry: Entry) -> None:
        """Name each omitted setting that keeps a value which a new object would not get."""
        stored = self._before[entry.key]
        for name in sorted(entry.resource.kept_if_omitted - entry.values.keys()):
            default = entry.resource.settings.model_fields[name].default
            is_implied = name == "sslmode" and stored.get(name) == "verify-full" and stored["ca_certificate"]
            if stored.get(name) and stored[name] != default and not is_implied:
                reset = format_value(0 if default is None else default)
                self._report.warnings.append(
                    f"{format_key((*entry.key, name))} keeps its value, although the file omits it. "
                    f"Add it to the file, or write {name} = {reset} to reset it."
                )

    def _unknown_database(self, name: str) -> str:
        names = own_rows("databases", self._user).values_list("name", flat=True)
        hint = "".join(f" Did you mean {each!r}?" for each in get_close_matches(name, list(names), n=1))
        owner = owner_phrase(self._user) if is_team_account(self._user) else f"the user {self._user}"
        return f"Neither the file nor {owner} has a database with this name.{hint}"

    @contextmanager
    def _collect_errors(self, key: Key) -> Iterator[None]:
        try:
            with transaction.atomic():
                yield
        except (ServiceError, CannotDecrypt) as error:
            self._problems.append(locate_error(self._document, key, error))
            self._failed.add(key)

    def _finish(self, entry: Entry) -> str:
        """Mark an object as managed and report its changes. Return the file that managed it before."""
        resource, row, before = entry.resource, self._rows[entry.key], self._before.get(entry.key)
        former: str = row.managed_by
        if adopted := former != self._report.file:
            own_rows(resource.plural, self._user).filter(pk=row.pk).update(managed_by=self._report.file)
        after = _without(resource.read(row), "name")
        if before is None:
            settings = find_differences({}, without_defaults(resource.settings, after), resource.secrets)
            self._report.changes.append(Change("add", *entry.key, settings=settings))
            self._report.warnings += _warn_about_new(entry)
        elif (settings := find_differences(_without(before, "name"), after, resource.secrets)) or adopted:
            self._report.changes.append(
                Change("change" if settings else "adopt", *entry.key, adopted, settings)
            )
        had_key = entry.values.get("ssh_key") or (before or {}).get("ssh")
        if after.get("ssh_key") and not had_key:
            self._report.warnings.append(
                f"{format_key(entry.key)} gets a generated SSH key. Add the line on the {resource.kind}'s "
                f"page, or authorized_keys_line from `{command(f'{resource.kind} list --json')}`, to the SSH "
                "server."
            )
        if isinstance(row, Schedule) and (settings or refresh_blocker(row)):
            self._report.warnings += [f"{format_key(entry.key)}: {each}" for each in SCHEDULES.warnings(row)]
        if resource is PITR and (old := self._servers_before.get(row.pk)):
            self._report.pending_deletions += pending_deletions(old, PitrSettings.of(row))
        return former


def _read_if_possible(entry: Entry, row: Any) -> dict[str, Any]:
    """Return an object's settings, or none if its secrets cannot be decrypted. The file may replace them."""
    try:
        return entry.resource.read(row)
    except Conflict, CannotDecrypt:
        return {}


def _warn_about_new(entry: Entry) -> Iterator[str]:
    key, values = format_key(entry.key), entry.values
    if entry.resource is PITR:
        yield f"{key} starts once a worker has checked the server. See `{command('pitr status')}`."
    if values.get("type") == "webhook" and not values["secret"]:
        yield f"{key} gets a random signing secret, which is not shown. To verify signatures, set secret."


def _without(values: dict[str, Any], name: str) -> dict[str, Any]:
    return {key: value for key, value in values.items() if key != name}
