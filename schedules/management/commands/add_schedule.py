"""The `add_schedule` command, which schedules backups of a database."""

from __future__ import annotations

from argparse import SUPPRESS, ArgumentTypeError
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
from schedules.cron.user_input import read_timing
from schedules.management import listing
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Plan, Target

OPTION_GROUP_TITLES = {
    "common": "common backup options",
    "what": "backup contents",
    "how": "output options",
    "advanced": "advanced options",
}
RETENTION_HELP = {
    "last": "keep the newest N backups",
    "days": "keep all backups from the last N days",
    "hourly": "keep the newest backup of each of the last N hours that have one",
    "daily": "keep N daily backups (days are in the schedule's time zone)",
    "weekly": "keep N weekly backups (weeks start on Monday)",
    "monthly": "keep N monthly backups",
    "yearly": "keep N yearly backups",
    "bytes": "size limit, such as 50GB: delete the oldest backups until the total fits, but never the newest",
}
PING_KINDS = ("start", "success", "failure")


class Command(PgbrCommand):
    help = "Add a backup schedule for a database. Without retention options, all backups are kept."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="name of the new schedule")
        parser.add_argument("--database", required=True, metavar="DB", help="name of the database in pgbr")
        parser.add_argument(
            "--cron", required=True, metavar="EXPR", help='cron expression, such as "30 2 * * *", or @daily'
        )
        parser.add_argument(
            "--timezone",
            metavar="ZONE",
            help="time zone, such as Europe/Berlin (default: UTC)",
        )
        parser.add_argument(
            "--storage",
            action="append",
            default=[],
            metavar="NAME",
            help="primary storage (default: the database's storage); repeat to copy to additional storages",
        )
        parser.add_argument(
            "--encrypt-to",
            dest="seal_to",
            action="append",
            default=[],
            metavar="KEY",
            help="encrypt backups to this public age key (age1…); repeat for more recipients",
        )
        parser.add_argument("--skip-missed", action="store_true", help="skip the catch-up run after downtime")
        parser.add_argument(
            "--skip-overlap",
            action="store_true",
            help="skip a run if the previous one is still queued or running",
        )
        parser.add_argument("--disabled", action="store_true", help="add the schedule without enabling it")
        _add_retention_options(parser)
        parser.add_argument(
            "--drill-every",
            type=_positive_int,
            metavar="N",
            help="run a drill (restore test) every N backups",
        )
        parser.add_argument("--drill-days", type=_positive_int, metavar="N", help="run a drill every N days")
        for outcome in PING_KINDS:
            parser.add_argument(
                f"--health-check-{outcome}",
                dest=f"ping_{outcome}",
                default="",
                metavar="URL",
                help=f"health check URL to call on backup {outcome}",
            )
        _add_aliases(parser)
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
        for warning in cron.warnings(schedule.cron_expression, schedule.timezone):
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
    group = parser.add_argument_group("retention (a backup is kept if any rule keeps it)")
    for rule, help_text in RETENTION_HELP.items():
        kind, shown = (_positive_size, "SIZE") if rule == "bytes" else (_positive_int, "N")
        group.add_argument(f"--keep-{rule}", type=kind, metavar=shown, help=help_text)
    group.add_argument(
        "--keep-tested",
        dest="keep_proven",
        action="store_true",
        help="always keep the newest backup that passed a drill",
    )
    group.add_argument(
        "--keep-failed",
        type=int,
        metavar="N",
        help="keep N failed or cancelled runs in the history (default: all)",
    )


def _add_aliases(parser: CommandParser) -> None:
    """Accept the options' former names without listing them in --help."""
    parser.add_argument("--seal-to", action="append", default=[], help=SUPPRESS)
    parser.add_argument("--keep-proven", action="store_true", help=SUPPRESS)
    for outcome in PING_KINDS:
        parser.add_argument(f"--ping-{outcome}", default="", help=SUPPRESS)


def _positive_int(text: str) -> int:
    """Parse a positive integer. Zero is rejected because it could mean "keep all" or "keep none"."""
    if (number := int(text)) < 1:
        raise ArgumentTypeError("must be 1 or more; omit the option to disable the rule")
    return number


def _positive_size(text: str) -> int:
    try:
        return _positive_int(str(parse_bytes(text)))
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def _plan_from_options(database: Database, options: Mapping[str, Any]) -> Plan:
    expression, timezone = read_timing(options["cron"], options["timezone"])
    return Plan(
        name=options["name"],
        cron_expression=expression,
        timezone=timezone,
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
