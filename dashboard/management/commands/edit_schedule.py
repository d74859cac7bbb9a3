"""The `edit_schedule` command, which changes a schedule's settings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management.resource_command import EditCommand, add_enabled_options
from dashboard.management.schedule_options import ScheduleCommand
from dashboard.management.text import format_table, format_time, printable
from dashboard.resources.schedules import PLAIN_COLUMNS, SCHEDULES
from jobs.catalog.deletion import retention_time
from schedules import listing
from schedules.cron import CronError
from schedules.cron.user_input import read_timing
from schedules.destructive import ExpiryCheck
from schedules.models import Schedule
from schedules.prune.preview import good_schedule_copies


class Command(ScheduleCommand, EditCommand):
    help = (
        "Change the given settings of a schedule. A repeatable option replaces the whole list. A change that "
        "makes retention delete backups, sets a refresh target or removes its SQL needs confirmation."
    )
    required = ("cron",)
    unset_example = "keep-daily"

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        add_enabled_options(parser, "schedule")
        self.add_schedule_options(parser, cron_required=False)

    def unset_value(self, setting: str) -> Any:
        """Turn off a feature even if new schedules have it, as `--unset drill-days` suggests."""
        default = super().unset_value(setting)
        if setting in PLAIN_COLUMNS and default:
            return False if default is True else 0
        return default

    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        row = SCHEDULES.find(user, options["name"])
        changes = self.changes(row, given, options)
        if "storages" in given:
            changes["storages"] = _with_own_retention(row, given["storages"])
        if "cron" in given and "timezone" not in changes:
            with suppress(CronError):  # `update` reports it.
                _, zone = read_timing(given["cron"], None)
                if zone != "UTC":  # It has a CRON_TZ= prefix.
                    changes["timezone"] = zone
        row = self._save(row, changes, user, options)
        self.print_warnings(row)
        if "keep" in changes and (own := list(_own_retention(row))):
            notice = f"These storages have their own retention rules, which still apply: {', '.join(own)}."
            self.print_notice(printable(notice))
        state = f"Next run: {format_time(row.next_run_at)}." if row.enabled else "It is disabled."
        self.report(row, f"Saved the schedule {row.name}: {listing.describe_timing(row)}. {state}", options)

    def _save(
        self, row: Schedule, changes: Mapping[str, Any], user: User, options: Mapping[str, Any]
    ) -> Schedule:
        """Save the changes, after confirmation if they make backups expire or replace a database.

        They are tried first and rolled back, so that no lock is held while the user decides.
        """
        with transaction.atomic():
            expiry = ExpiryCheck(row)
            saved = SCHEDULES.update(row, changes, by=user)
            copies, consequence = expiry.copies(saved), expiry.consequence(saved)
            refresh = SCHEDULES.refresh_confirmation(row, saved)
            if not (copies or refresh):
                return saved
            transaction.set_rollback(True)
        if refresh:
            self.confirm(options, *refresh)
        if copies:
            self._list_copies(row, copies)
            if options["yes"]:
                self.print_notice(f"{consequence}.")
            self.confirm(options, consequence, row.name)
        return SCHEDULES.update(row, changes, by=user)

    def _list_copies(self, row: Schedule, chosen: set[tuple[UUID, UUID]]) -> None:
        copies = good_schedule_copies(row.pk).annotate(taken_at=retention_time("backup__"))
        lines = []
        for copy in copies.select_related("storage").order_by("storage__name", "taken_at"):
            if (copy.backup_id, copy.storage_id) in chosen:
                lines.append([str(copy.backup_id), format_time(copy.taken_at), printable(copy.storage.name)])
        for line in format_table(("BACKUP", "TIME", "STORAGE"), lines):
            self.print_notice(line)


def _own_retention(row: Schedule) -> dict[str, Any]:
    """Return the entries of the storages that have their own retention rules, by name."""
    entries = SCHEDULES.read(row)["storages"]
    return {entry["name"]: entry for entry in entries if isinstance(entry, dict) and entry.get("keep")}


def _with_own_retention(row: Schedule, names: Sequence[str]) -> list[Any]:
    own = _own_retention(row)
    return [own.get(name, name) for name in names]
