"""The options that `add_schedule` and `edit_schedule` share."""

from __future__ import annotations

from argparse import ArgumentTypeError
from pathlib import Path
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import add_options
from dashboard.management.base import add_yes_option
from dashboard.management.resource_command import RISK_OPTION, SETTING_PREFIX, SettingsCommand
from dashboard.management.text import printable
from dashboard.resources.schedules import PING_COLUMNS, PLAIN_COLUMNS, SCHEDULES, Retention
from jobs.restore.refresh.script import read_script
from pgbr.invocation import command
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.options import FIELDS
from pgbr.util.text import parse_bytes
from schedules import listing
from schedules.models import Schedule

OPTION_GROUP_TITLES = {
    "common": "common backup options",
    "what": "backup contents",
    "how": "output options",
    "advanced": "advanced options",
}


class ScheduleCommand(SettingsCommand):
    resource = SCHEDULES

    def add_schedule_options(self, parser: CommandParser, *, cron_required: bool) -> None:
        self.offer(parser, "cron", metavar="EXPR", required=cron_required)
        self.offer(parser, "timezone", metavar="ZONE")
        self.offer(parser, "storages", "--storage", metavar="NAME")
        self.offer(parser, "encrypt_to", metavar="KEY")
        self.offer(parser, "refresh", metavar="TARGET")
        self.offer(
            parser, "refresh_sql", type=_sql_file, metavar="FILE", note="The file (- for stdin) is read now."
        )
        for name in ("skip_overlap", *PLAIN_COLUMNS):
            self.offer(parser, name, **RISK_OPTION if name == "accept" else {})
        for name in PING_COLUMNS:
            self.offer(parser, name, metavar="URL")
        retention = parser.add_argument_group("retention (a backup is kept if any rule keeps it)")
        for rule in Retention.model_fields:
            kind, shown = (_positive_size, "SIZE") if rule == "bytes" else (_positive_int, "N")
            self.offer(retention, f"keep.{rule}", type=kind, metavar=shown)
        add_yes_option(parser)
        first = len(parser._actions)
        add_options(parser, FIELDS, DumpFlags, OPTION_GROUP_TITLES)
        for action in parser._actions[first:]:
            action.dest = f"{SETTING_PREFIX}options.{action.dest}"

    def print_warnings(self, row: Schedule) -> None:
        for warning in SCHEDULES.warnings(row):
            self.print_notice(printable(f"warning: {warning}"))

    def as_dict(self, row: Schedule) -> dict[str, Any]:
        """Return the same JSON as `list_schedules`."""
        ((current, health),) = listing.load_with_health(Schedule.objects.filter(id=row.id))
        return listing.as_dict(current, health)


def _sql_file(path: str) -> str:
    try:
        return read_script(None if path == "-" else Path(path))
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def _positive_int(text: str) -> int:
    """Parse a positive integer. Zero is rejected because it could mean "keep all" or "keep none"."""
    if (number := int(text)) < 1:
        raise ArgumentTypeError(
            "must be 1 or more; to disable the rule, omit the option or use "
            f"`{command('schedule edit --unset')}`"
        )
    return number


def _positive_size(text: str) -> int:
    try:
        return _positive_int(str(parse_bytes(text)))
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error
