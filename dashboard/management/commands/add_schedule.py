"""The `add_schedule` command, which schedules backups of a database."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.arguments import given_options
from dashboard.management.base import Refused, UserCommand, add_yes_option
from dashboard.management.schedule_options import PING_KINDS, add_schedule_options
from dashboard.management.text import format_time, printable
from dashboard.resources.schedules import SCHEDULES
from jobs.access.roles import Role, require_role
from jobs.models import Database
from jobs.services import find_database, find_storage
from pgbr.postgres.dump.options import FIELDS
from schedules import cron, listing, services
from schedules.cron.user_input import read_timing
from schedules.models import Schedule
from schedules.refresh import rules
from schedules.retention import Policy
from schedules.spec import Plan, Target, join_recipients


class Command(UserCommand):
    help = "Add a backup schedule for a database. Without retention options, all backups are kept."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="name of the new schedule")
        parser.add_argument("--database", required=True, metavar="DB", help="name of the database in pgbr")
        add_schedule_options(parser, cron_required=True)
        parser.add_argument("--disabled", action="store_true", help="add the schedule without enabling it")
        add_yes_option(parser)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        database = find_database(user, options["database"])
        if options["refresh_sql"] and options["refresh"] is None:
            raise Refused("--refresh-sql requires --refresh.")
        try:
            plan = _plan_from_options(database, options, user)
            if plan.refresh_target:
                require_role(user, Role.ADMIN)
                unsaved = Schedule(database=database, **services.validate(plan, database))
                if needed := rules.confirmation(None, unsaved):
                    self.confirm(options, *needed)
            schedule = services.create(database, plan, by=user)
        except cron.CronError as error:
            raise Refused(str(error)) from error
        for warning in SCHEDULES.warnings(schedule):
            self.print_notice(printable(f"warning: {warning}"))
        ((row, health),) = listing.load_with_health(Schedule.objects.filter(id=schedule.id))
        if options["json"]:
            self.print_json(listing.as_dict(row, health))
            return
        summary = f"{row.name}: backs up {row.database.name}. {listing.describe_timing(row)}"
        self.print_line(printable(summary))
        if row.refresh_target:
            self.print_line(printable(f"  refreshes: {row.refresh_target.name} ({row.refresh_address})"))
        self.print_line(f"  next run: {format_time(health.next_run_at)}" if row.enabled else "  disabled")


def _plan_from_options(database: Database, options: Mapping[str, Any], by: User) -> Plan:
    expression, timezone = read_timing(options["cron"], options["timezone"])
    flags = given_options(FIELDS, options)
    retention = {rule.name: options[rule.name] for rule in fields(Policy)}
    refresh_target = None
    if options["refresh"] is not None:
        refresh_target = rules.find_target(database, options["refresh"], by)
    recipients = join_recipients(options["seal_to"])
    targets: list[Target] = []
    for name in options["storage"]:
        targets.append(Target(find_storage(database, name)))
    ping_urls = {f"ping_{outcome}_url": options[f"ping_{outcome}"] for outcome in PING_KINDS}
    return Plan(
        name=options["name"],
        cron_expression=expression,
        timezone=timezone,
        flags=flags,
        enabled=not options["disabled"],
        skip_missed=options["skip_missed"],
        overlap="skip" if options["skip_overlap"] else "allow",
        rerun_failed=options["rerun_failed"],
        give_way=options["give_way"],
        policy=Policy(**retention),
        keep_failed=options["keep_failed"],
        drill_every=options["drill_every"],
        drill_days=options["drill_days"],
        keep_proven=options["keep_proven"],
        refresh_strict=options["refresh_strict"],
        refresh_target=refresh_target,
        refresh_sql=options["refresh_sql"] or "",
        seal_to=recipients,
        storages=targets,
        **ping_urls,
    )
