"""The `enqueue_repair` command, which enqueues a repair of rows or its preview."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.health.problems import live_workers
from dashboard.management.accepting import AcceptingCommand
from dashboard.management.arguments import (
    add_options,
    backup_to_restore,
    given_options,
    read_keys,
    read_moment,
)
from dashboard.management.base import Refused, account_options, add_yes_option
from dashboard.management.ids import resolve_id
from dashboard.management.repair_rows import RowsCommand
from dashboard.management.repair_selection import add_repair_options, given_repair_options
from dashboard.management.text import printable
from jobs import services
from jobs.catalog.latest import LATEST_PREFIX
from jobs.errors import NotFound
from jobs.history.listing import JobView
from jobs.kinds import PREVIEW
from jobs.models import BackupJob, RestoreJob
from jobs.models.history import Status
from jobs.pitr.recovery.latest import is_latest
from jobs.pitr.servers import find_server
from jobs.repair.checks.permissions import find_repair
from jobs.repair.orders.order import REPAIR_FIELDS, RepairOrder
from jobs.requests import repair
from jobs.requests.approval import NotConfirmed, check_order
from jobs.requests.repair_source import Lookups, NamedSource, build_repair
from pgbr.crypto.age import parse_private_keys
from pgbr.invocation import command
from pgbr.postgres.restore.flags import RestoreFlags


class Command(AcceptingCommand, RowsCommand):
    help = "Revert a mistake or bring back rows, and keep all later writes."
    refuses_repeated_options = True

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="the database to repair")
        source = parser.add_mutually_exclusive_group(required=True)
        source.add_argument(
            "--transaction",
            action="append",
            metavar="ID",
            help="revert this (see `pitr transactions`); repeat it or use commas for several",
        )
        source.add_argument(
            "--from",
            metavar="BACKUP",
            help="take rows from this backup: an ID or prefix, latest or latest:NAME",
        )
        source.add_argument(
            "--at",
            metavar="TIME",
            help='take rows from this time, such as "14:30 UTC" or "2 hours ago"',
        )
        source.add_argument(
            "--before", metavar="POINT", help="take rows from just before this (see `pitr points`)"
        )
        source.add_argument("--apply", metavar="PREVIEW_JOB", help="apply the rows that this preview stored")
        parser.add_argument(
            "--until",
            metavar="TIME_OR_BACKUP",
            help="revert only what changed up to this time, backup or now, and keep later writes",
        )
        add_repair_options(parser, repair.OPTIONS)
        parser.add_argument("--preview", action="store_true", help="change nothing, and show counts and rows")
        parser.add_argument(
            "--replay",
            action="store_true",
            help="with --transaction, recover the tables even if the WAL alone has the rows",
        )
        parser.add_argument("--into", metavar="NAME", help="repair this database instead of NAME")
        parser.add_argument(
            "--source-database",
            metavar="DBNAME",
            help="with --at or --before, the database to read (default: that of NAME)",
        )
        parser.add_argument(
            "--key-file",
            metavar="PATH",
            help="private key of an encrypted storage, used only for this repair (- for stdin)",
        )
        add_yes_option(parser)
        super().add_arguments(parser)
        add_options(parser, REPAIR_FIELDS, RestoreFlags, {"common": "Undo", "how": "connection"})

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        choices = repair.read_repair_choices(
            preview=options["preview"],
            options=given_options(REPAIR_FIELDS, options),
            keys=parse_private_keys(read_keys(options["key_file"])) if options["key_file"] else (),
            **given_repair_options(options, repair.OPTIONS),
        )
        order = self._build(choices, user, options)
        if not order.is_preview and options["yes"]:
            if order.source.caveat and not order.preview_id:
                self.print_notice(order.source.caveat)
        elif not order.is_preview and order.previewed is None and (order.source.caveat or order.preview_id):
            order = self._preview_first(order, user, options)
        job_id = self._submit(order, user, options)
        noun = "Preview of the repair" if order.is_preview else "Repair"
        self.announce(job_id, user, options, f"{noun} of {order.target_name} queued: {job_id}")

    def shows_rows(self, options: Mapping[str, Any]) -> bool:
        """A script that did not ask for a preview gets no row values, because its output is often logged."""
        return options["preview"] or self.stdout.isatty()

    def _build(self, choices: repair.RepairChoices, user: User, options: Mapping[str, Any]) -> RepairOrder:
        name, preview = options["name"], None
        into = services.find_database(user, name if options["into"] is None else options["into"])
        if options["apply"] is not None:
            preview = find_repair(user, resolve_id(user, options["apply"], queues=[RestoreJob.queue]))
            if preview.database_id != into.pk:
                raise Refused(
                    f"Job {preview.id} is for the database {preview.database_name!r}, not {into.name!r}."
                )
        named = NamedSource(
            name,
            preview=preview,
            transactions=options["transaction"] or (),
            backup=options["from"],
            at=options["at"],
            before=options["before"],
            until=options["until"],
            database=options["source_database"],
            replay=options["replay"],
        )
        lookups = Lookups(
            partial(self._find_backup, user, name),
            lambda text: find_server(text, user),
            partial(read_moment, notify=self.print_notice),
            self.print_notice,
        )
        return build_repair(named, into, choices, lookups, by=user)

    def _find_backup(self, user: User, name: str, reference: str) -> BackupJob:
        try:
            backup, note = backup_to_restore(
                user, LATEST_PREFIX + name if is_latest(reference) else reference
            )
        except NotFound as error:
            if not is_latest(reference):
                raise
            raise NotFound(f"{error} `--from latest:NAME` takes another database's backup.") from None
        if note:
            self.print_notice(printable(note))
        return backup

    def _preview_first(self, order: RepairOrder, user: User, options: Mapping[str, Any]) -> RepairOrder:
        """Run a preview for the confirmation's counts, and return the order that applies it.

        Exit with the preview's result if it failed or found nothing to do.
        """
        checked = check_order(replace(order, mode=PREVIEW.mode), by=user).accepting(options["accept"])
        checked.approve(None)
        _require_worker()
        job_id = checked.enqueue(None)
        self.print_notice(f"Counting the rows with the preview {job_id}.")
        view = self.wait_for(job_id, user, options, _require_worker)
        if view.status == Status.COMPLETED:
            choices = repair.read_repair_choices(preview=False, keys=order.keys)
            order = repair.build_apply(find_repair(user, job_id), choices, by=user)
            if order.previewed and (order.previewed.has_changes or order.previewed.conflicts):
                self._show_risks(view, options)
                return order
            self.print_notice("There is nothing to repair.")
        self.report(view, {**options, "wait": True})
        raise SystemExit(0)

    def _show_risks(self, preview: JobView, options: Mapping[str, Any]) -> None:
        """Print the risks that the user has not accepted, and refuse if one would stop the repair."""
        risks = [one for one in preview.found_risks if not (one.accepted or one.name in options["accept"])]
        stopping = [risk for risk in risks if risk.stops]
        if stopping:
            names = sorted({*options["accept"], *(risk.name for risk in stopping)})
            apply = f"{command('repair')} {shlex.quote(preview.database)} --apply {preview.id}"
            apply += "".join(f" --accept={name}" for name in names) + account_options(options)
            raise Refused(f"{' '.join(risk.text for risk in stopping)} To start it anyway, run `{apply}`.")
        for risk in risks:
            self.print_notice(f"risk ({risk.name}): {printable(risk.text)}")

    def _submit(self, order: RepairOrder, user: User, options: Mapping[str, Any]) -> UUID:
        checked = check_order(order, by=user).accepting(options["accept"])
        if not order.is_preview:
            self.refuse_risks(checked)
        if not checked.result.stops:
            for warning in checked.result.warnings:
                self.print_notice(f"warning: {printable(warning)}")
        try:
            checked.approve(None)
        except NotConfirmed as consequence:
            if not (options["yes"] or sys.stdin.isatty() or options["apply"]) and order.preview_id:
                arguments = f"{shlex.quote(order.database.name)} --apply {order.preview_id} --yes"
                arguments += "".join(f" --accept={name}" for name in checked.order.accept)
                apply = f"{command('repair')} {arguments}{account_options(options)}"
                raise Refused(f"{consequence}. To confirm, run `{apply}`.") from None
            self.confirm(options, str(consequence), order.target_name)
        return checked.enqueue(order.target_name)


def _require_worker() -> None:
    if not live_workers(RestoreJob.queue).exists():
        raise Refused(
            "No worker is running for the restore queue, so the rows cannot be counted for the confirmation. "
            f"Start one with `{command('runworker')}`, or pass --yes to confirm without the counts."
        )
