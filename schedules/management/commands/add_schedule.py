"""The `add_schedule` command, which schedules backups of a database."""

from __future__ import annotations

from argparse import ArgumentTypeError
from collections.abc import Mapping
from dataclasses import fields
from typing import Any

from django.core.management.base import CommandParser

from jobs.management.arguments import add_options, given_options
from jobs.management.base import PgbrCommand, Refused, acting_user, add_json_option, add_user_option
from jobs.management.text import format_time, printable
from jobs.models import Database
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.options import FIELDS
from jobs.services import find_database, find_storage
from jobs.util.text import parse_bytes
from schedules import cron, encryption, services
from schedules.management import listing
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Plan, Target

OPTION_GROUP_TITLES = {
    "common": "the backup, most used",
    "what": "what is backed up",
    "how": "how it is written",
    "advanced": "rarely needed",
}
RETENTION_HELP = {
    "last": "keep the newest N backups",
    "days": "keep those of the last N days",
    "hourly": "keep the newest of each of the last N hours that have one",
    "daily": "the same by days, in the schedule's zone",
    "weekly": "by weeks (from Monday)",
    "monthly": "by months",
    "yearly": "by years",
    "bytes": "of all these no more than fit into so much, such as 50GB; the newest stays in any case",
}
PING_KINDS = ("start", "success", "failure")


class Command(PgbrCommand):
    help = "Back up a registered database again and again. Without a rule of what to keep, all backups stay."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="what pgbr calls the schedule")
        parser.add_argument("--database", required=True, metavar="DB", help="as it was registered")
        parser.add_argument(
            "--cron", required=True, metavar="EXPR", help='five fields, such as "30 2 * * *", or @daily'
        )
        parser.add_argument("--timezone", default="UTC", metavar="ZONE", help="such as Europe/Berlin (UTC)")
        parser.add_argument(
            "--storage",
            action="append",
            default=[],
            metavar="NAME",
            help="where it goes (default: as the database has it); given again: where it is copied to",
        )
        parser.add_argument(
            "--seal-to",
            action="append",
            default=[],
            metavar="KEY",
            help="a public age key (age1…): only who has its private one can read the backups",
        )
        parser.add_argument("--skip-missed", action="store_true", help="no run to catch up after downtime")
        parser.add_argument("--skip-overlap", action="store_true", help="none while the previous one goes on")
        parser.add_argument("--disabled", action="store_true", help="do not switch it on yet")
        _add_retention_options(parser)
        parser.add_argument(
            "--drill-every", type=_positive_int, metavar="N", help="prove one of N backups (1: each)"
        )
        parser.add_argument("--drill-days", type=_positive_int, metavar="N", help="prove one in N days")
        for outcome in PING_KINDS:
            parser.add_argument(f"--ping-{outcome}", default="", metavar="URL", help=f"called at {outcome}")
        add_user_option(parser)
        add_json_option(parser)
        add_options(parser, FIELDS, DumpFlags, OPTION_GROUP_TITLES)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        database = find_database(user, options["database"])
        try:
            schedule = services.create(database, _plan_from_options(database, options), by=user)
        except cron.CronError as error:
            raise Refused(str(error)) from error
        for warning in cron.warnings(schedule.cron_expression):
            self.print_notice(f"warning: {warning}")
        if warning := encryption.drill_warning(schedule):
            self.print_notice(f"warning: {warning}")
        ((row, health),) = listing.load_with_health(Schedule.objects.filter(id=schedule.id))
        if options["json"]:
            self.print_json(listing.as_dict(row, health))
            return
        summary = f"{row.name}: backs up {row.database.name}. {listing.describe_timing(row)}"
        self.print_line(printable(summary))
        self.print_line(f"  next run: {format_time(health.next_run_at)}" if row.enabled else "  disabled")


def _add_retention_options(parser: CommandParser) -> None:
    group = parser.add_argument_group("what is kept (what any of these keeps, stays)")
    for rule, help_text in RETENTION_HELP.items():
        kind, shown = (_positive_size, "SIZE") if rule == "bytes" else (_positive_int, "N")
        group.add_argument(f"--keep-{rule}", type=kind, metavar=shown, help=help_text)
    group.add_argument("--keep-proven", action="store_true", help="never delete the newest proven one")
    group.add_argument(
        "--keep-failed", type=int, metavar="N", help="failed runs in the history (default: all)"
    )


def _positive_int(text: str) -> int:
    """Parse a positive integer. Zero is rejected because it could mean "keep all" or "keep none"."""
    if (number := int(text)) < 1:
        raise ArgumentTypeError("must be 1 or more; left out, there is no such rule")
    return number


def _positive_size(text: str) -> int:
    try:
        return _positive_int(str(parse_bytes(text)))
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def _plan_from_options(database: Database, options: Mapping[str, Any]) -> Plan:
    return Plan(
        name=options["name"],
        cron_expression=options["cron"],
        timezone=options["timezone"],
        flags=given_options(FIELDS, options),
        enabled=not options["disabled"],
        skip_missed=options["skip_missed"],
        overlap="skip" if options["skip_overlap"] else "allow",
        policy=Policy(**{rule.name: options[rule.name] for rule in fields(Policy)}),
        keep_failed=options["keep_failed"],
        **{name: options[name] for name in ("drill_every", "drill_days", "keep_proven")},
        seal_to="\n".join(options["seal_to"]),
        storages=[Target(find_storage(database, name)) for name in options["storage"]],
        **{f"ping_{outcome}_url": options[f"ping_{outcome}"] for outcome in PING_KINDS},
    )
