"""The `enable_pitr` command."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.health.problems import live_workers
from dashboard.management.arguments import require_text
from dashboard.management.base import Refused, UserCommand, add_yes_option
from dashboard.management.resource_command import RISK_OPTION, add_declared, add_setting, given_values
from dashboard.management.results import no_worker_message
from dashboard.management.text import format_time, printable
from dashboard.resources.pitr import PitrServerSettings
from jobs.databases.lookup import find_database
from jobs.errors import ConfirmationRequired, InvalidValue, as_invalid_value
from jobs.models import Database
from jobs.models.base import Queue
from jobs.models.pitr import PitrServer
from jobs.pitr.base_backup.enqueue import unfinished_base_backup
from jobs.pitr.servers import find_server, require_superuser, server_for
from jobs.pitr.setup import grace, preflight
from jobs.pitr.setup.connection_changes import leave_if_moved
from jobs.pitr.setup.options import (
    PitrSettings,
    find_allowed_storage,
    format_recovery_settings,
    parse_recovery_settings,
    save_recovery_settings,
)
from jobs.pitr.source.source_settings import slot_limit
from jobs.pitr.wal import upload_interval
from jobs.runtime.finding import Finding
from pgbr.invocation import command
from pgbr.util.text import format_limit, parse_bytes, pluralize
from schedules.pitr_schedules import enable_pitr, normalize

# The settings that another option removes: the name of their value, that option and its help.
REMOVABLE = {
    "second_storage": ("NAME", "--no-second-storage", "stop copying"),
    "incremental_cron": ("CRON", "--no-incrementals", "schedule none"),
    "drill_cron": ("CRON", "--no-drills", "schedule no drills"),
}
FLAGS = {
    "max_retained_bytes": "max-retained-wal",
    "recovery_settings": "recovery-setting",
    "upload_seconds": "upload-interval",
}


class Command(UserCommand):
    help = (
        "Enable point-in-time recovery for the whole server that a database is on. If it is enabled, change "
        "the given settings. Only a pgbr superuser can do this."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add = parser.add_argument
        add("name", help="the name of a database on the server")
        offer = partial(add_declared, parser, PitrServerSettings)
        offer("keep_days")
        offer("storage", metavar="NAME")
        offer("accept", **RISK_OPTION)
        offer("upload_seconds", "--upload-interval", metavar="SECONDS")
        offer("base_backup_cron", metavar="CRON")
        for name, (metavar, flag, text) in REMOVABLE.items():
            either = parser.add_mutually_exclusive_group()
            add_declared(either, PitrServerSettings, name, metavar=metavar)
            add_setting(either, flag, name, action="store_const", const="", help=text)
        offer("timezone", metavar="ZONE")
        offer("max_retained_wal", metavar="SIZE")
        offer("allow_unlimited_wal", action="store_true")
        add(
            "--recovery-setting",
            action="append",
            metavar="NAME=VALUE",
            help="a setting for the temporary server, such as shared_preload_libraries (repeatable)",
        )
        add("--reset-recovery-setting", action="append", metavar="NAME", help="remove one (repeatable)")
        add(
            "--delete-now",
            action="store_true",
            help="delete the data that the settings no longer keep now, after confirmation (default: after "
            "TRASH_DAYS)",
        )
        add_yes_option(parser)
        only = parser.add_mutually_exclusive_group().add_argument
        only("--check", action="store_true", help="only run the pre-flight check")
        only(
            "--no-enable",
            action="store_true",
            help="only change the recovery settings of a server, which may be disabled or imported",
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        require_superuser(user)
        name = require_text(options["name"], "The name")
        try:
            if options["no_enable"] or _only_has_stored_data(name, options):
                self._change_recovery_settings(find_server(name, user), user, options)
            else:
                self._run(_find_database(user, name), user, options)
        except InvalidValue as error:
            flag = FLAGS.get(error.field) or error.field.replace("_", "-")
            raise Refused(f"--{flag}: {error}") from error

    def _run(self, database: Database, user: User, options: Mapping[str, Any]) -> None:
        if not options["check"]:
            leave_if_moved(database, by=user)
        given, known = _given_settings(user, options), server_for(database)
        settings = normalize(_changed(PitrSettings.defaults_for(known), given, options))
        settings.validate()
        was_enabled = known is not None and known.enabled
        inspection = preflight.Inspection([])
        if options["check"] or not was_enabled:
            inspection = preflight.inspect(database, settings, known)
            self._check(inspection.findings, options)
        if options["check"]:
            for line in grace.pending_deletions(known, settings) if known else ():
                self.print_notice(printable(f"With these settings: {line}"))
            return
        server = self._save(database, settings, user, options)
        # The server may have been enabled already, under another address.
        if server != known and (given or options["recovery_setting"] or options["reset_recovery_setting"]):
            server = self._save(database, _changed(PitrSettings.of(server), given, options), user, options)
        self._report(server, inspection, options)

    def _save(
        self, database: Database, settings: PitrSettings, user: User, options: Mapping[str, Any]
    ) -> PitrServer:
        known = server_for(database)
        accept = given_values(options).get("accept", ())
        save = partial(enable_pitr, database, settings, by=user, accept=accept)
        try:
            server = save(delete_now=options["delete_now"])
        except ConfirmationRequired as needed:
            self.confirm(options, needed.what, needed.name)
            if options["yes"]:
                self.print_notice(printable(f"{needed.what}."))
            return save(delete_now=True, confirm=needed.name)
        if known and server == known:
            for line in grace.pending_deletions(known, settings):
                self.print_notice(printable(line))
        return server

    def _change_recovery_settings(self, server: PitrServer, user: User, options: Mapping[str, Any]) -> None:
        if _given_settings(user, options) or options["delete_now"]:
            raise Refused("Without enabling the server, only its recovery settings can be changed.")
        values = _changed(PitrSettings.of(server), {}, options).recovery_settings
        server = save_recovery_settings(server, values, by=user)
        if options["json"]:
            identity = {"id": str(server.pk), "name": server.name, "enabled": server.enabled}
            self.print_json(identity | {"recovery_settings": values})
            return
        listed = ", ".join(format_recovery_settings(values)) or "none"
        self.print_line(printable(f"Recovery settings of {server.name}: {listed}"))
        self._warn_if_managed(server)

    def _check(self, findings: list[Finding], options: Mapping[str, Any]) -> None:
        stops = [each for each in findings if each.level == "stop"]
        wants_incrementals = given_values(options).get("incremental_cron")
        for finding in findings:
            if options["check"] and options["json"]:
                self.print_json(vars(finding))
            elif options["check"]:
                self.print_line(f"{finding.level:<4}  {printable(finding.text)}")
            elif isinstance(finding, preflight.SkippedIncrementals) and not wants_incrementals:
                continue  # Nothing is at risk, and the user did not ask for them. The report has a line.
            elif finding.level == "warn":
                self.print_notice(printable(finding.text))
        if stops and options["check"]:
            raise Refused(f"The pre-flight check found {pluralize(len(stops), 'problem')}.")
        if stops:
            raise preflight.PreflightFailed(stops)

    def _report(
        self, server: PitrServer, inspection: preflight.Inspection, options: Mapping[str, Any]
    ) -> None:
        job_id = unfinished_base_backup(server)
        second = server.second_storage.name if server.second_storage else None
        if options["json"]:
            values = PitrSettings.of(server).columns() | {"storage": server.storage.name}
            values["second_storage"] = second
            identity = {"id": str(server.pk), "name": server.name, "address": server.address}
            state = {"enabled": True, "slot": server.slot_name, "base_backup_id": job_id and str(job_id)}
            self.print_json(identity | state | values)
            return
        self.print_line(printable(f"Point-in-time recovery is enabled for {server.name} ({server.address})."))
        settings = inspection.facts.settings if inspection.facts else server.source_settings
        limit = slot_limit(server.max_retained_bytes, settings)
        is_only_full = any(isinstance(each, preflight.SkippedIncrementals) for each in inspection.findings)
        for label, value in (
            ("storage", f"{server.storage.name}, for {pluralize(server.keep_days, 'day')}"),
            ("second storage", second or "none"),
            ("WAL uploads", upload_interval.describe(server.upload_seconds)),
            ("slot", f"{server.slot_name}, given up above {format_limit(limit)} of WAL"),
            ("base backups", "only full ones with this release of PostgreSQL" if is_only_full else ""),
            (
                "next base backup",
                f"now, job {job_id}" if job_id else format_time(server.next_base_backup_at),
            ),
            ("next drill", format_time(server.next_drill_at)),
        ):
            if value:
                self.print_line(f"  {label}: {printable(value)}")
        for line in format_recovery_settings(server.recovery_settings):
            self.print_line(f"  recovery setting: {printable(line)}")
        if job_id:
            self.print_line(f"The recovery window opens after that backup. See `{command('pitr status')}`.")
            if not live_workers(Queue.BACKUP).exists():
                self.print_notice(no_worker_message(Queue.BACKUP))
        self._warn_if_managed(server)

    def _warn_if_managed(self, server: PitrServer) -> None:
        if server.managed_by:
            notice = f"Applying {server.managed_by} will overwrite changes, so make the same ones there."
            self.print_notice(printable(notice))


def _find_database(user: User, name: str) -> Database:
    """Return the database with this name or, if there is none, the one of the server with this name."""
    server = PitrServer.objects.filter(name=name).first()
    if server and server.database and not Database.objects.filter(name=name).exists():
        return server.database
    return find_database(user, name)


def _only_has_stored_data(name: str, options: Mapping[str, Any]) -> bool:
    """Return whether recovery settings are given for a server that cannot be enabled, for lack of a URL."""
    return (
        bool(options["recovery_setting"] or options["reset_recovery_setting"])
        and not options["check"]
        and PitrServer.objects.filter(name=name, enabled=False, database=None).exists()
        and not Database.objects.filter(name=name).exclude(sealed_url="").exists()
    )


def _changed(settings: PitrSettings, given: Mapping[str, Any], options: Mapping[str, Any]) -> PitrSettings:
    """Return the settings with the given ones. Recovery settings that no option names are kept."""
    added = parse_recovery_settings(options["recovery_setting"] or ())
    removed = {name.strip().lower() for name in options["reset_recovery_setting"] or ()} | added.keys()
    kept = {name: value for name, value in settings.recovery_settings.items() if name.lower() not in removed}
    return replace(settings, **given, recovery_settings=kept | added)


def _given_settings(user: User, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that the options give, as fields of `PitrSettings`."""
    given = given_values(options)
    given.pop("accept", None)
    if "storage" in given:
        given["storage"] = find_allowed_storage(given["storage"], user)
    if "second_storage" in given:
        name = given["second_storage"]
        given["second_storage"] = find_allowed_storage(name, user, "second_storage") if name else None
    if "max_retained_wal" in given:
        with as_invalid_value("max_retained_bytes", ValueError):
            given["max_retained_bytes"] = parse_bytes(given.pop("max_retained_wal"))
    return given
