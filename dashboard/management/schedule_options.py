"""The command-line options that `add_schedule` and `edit_schedule` share."""

from __future__ import annotations

from argparse import ArgumentTypeError
from pathlib import Path

from django.core.management.base import CommandParser

from dashboard.management.arguments import add_options
from jobs.restore.refresh.script import read_script
from pgbr.invocation import command
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.options import FIELDS
from pgbr.util.text import parse_bytes
from schedules.spec import MAX_RERUNS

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


def add_schedule_options(parser: CommandParser, *, cron_required: bool) -> None:
    parser.add_argument(
        "--cron",
        required=cron_required,
        metavar="EXPR",
        help='cron expression, such as "30 2 * * *", or @daily',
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
    parser.add_argument(
        "--rerun-failed",
        type=int,
        default=0,
        metavar="N",
        help=f"run a backup again up to N times (at most {MAX_RERUNS}) after a lost connection, a recovery "
        "conflict or a storage outage (default: 0)",
    )
    parser.add_argument(
        "--give-way",
        action="store_true",
        help="stop and re-run a backup once other sessions have queued behind its locks for 30 seconds "
        "(needs --rerun-failed)",
    )
    _add_retention_options(parser)
    parser.add_argument(
        "--drill-every",
        type=_positive_int,
        metavar="N",
        help="run a drill (restore test) every N backups",
    )
    parser.add_argument("--drill-days", type=_positive_int, metavar="N", help="run a drill every N days")
    parser.add_argument("--refresh", metavar="TARGET", help="replace this database with each new backup")
    parser.add_argument(
        "--refresh-sql",
        type=_sql_file,
        metavar="FILE",
        help="SQL to run before the target is replaced, such as to scrub personal data; the file (- for "
        "stdin) is read now and stored",
    )
    parser.add_argument(
        "--refresh-strict",
        action="store_true",
        help="fail a refresh, instead of warning, if tables or columns are newer than its SQL",
    )
    for outcome in PING_KINDS:
        parser.add_argument(
            f"--health-check-{outcome}",
            dest=f"ping_{outcome}",
            default="",
            metavar="URL",
            help=f"health check URL to call on backup {outcome}",
        )
    add_options(parser, FIELDS, DumpFlags, OPTION_GROUP_TITLES)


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
        help="keep the logs of N failed or cancelled runs (default: all)",
    )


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
