"""The `recover_server` command, which recovers a whole server into a data directory on this host."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError, CommandParser

from dashboard.management.arguments import read_keys, read_moment, require_text
from dashboard.management.base import Refused, UserCommand
from dashboard.management.text import printable
from jobs.pitr.older_servers import find_target
from jobs.pitr.recovery.data_directory import DataDirectory, recover_data_directory
from jobs.pitr.recovery.replay import Progress
from jobs.pitr.recovery.target import RecoveryTarget
from jobs.pitr.servers import find_server
from jobs.runtime.interface import JobFailed
from jobs.times import format_time
from pgbr.crypto.age import parse_private_keys
from pgbr.logs import escape_controls
from pgbr.postgres.servers.os_user import can_access
from pgbr.postgres.wal.lsn import format_lsn
from pgbr.util.text import iso_time

HEADINGS = {"shell": "Run", "psql": "In psql", "append": "Add to {}", "replace": "Replace the contents of {}"}


class Command(UserCommand):
    help = (
        "Recover a whole server into a data directory, and list the steps that put it into service. This "
        "runs here, not on a worker. Exit with status 1 if the recovery fails."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="a server, or any database on it")
        moment = parser.add_mutually_exclusive_group(required=True)
        moment.add_argument(
            "--at",
            metavar="TIME",
            help='recover every commit up to this time, such as "14:30 UTC", or "latest" for all '
            "that is stored",
        )
        moment.add_argument(
            "--before", metavar="ID", help="recover to just before this point (see `pitr points`)"
        )
        parser.add_argument("--to", required=True, metavar="DIR", help="a new or empty directory")
        parser.add_argument(
            "--tablespace",
            action="append",
            default=[],
            metavar="NAME=DIR",
            help="put a tablespace into a new or empty directory, not inside the data directory. NAME may "
            "also be its OID or its path on the source (repeatable)",
        )
        parser.add_argument(
            "--key-file", metavar="PATH", help="private key of an encrypted storage (- for stdin)"
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        server = find_server(options["name"], user)
        if not require_text(options["to"], "--to"):
            raise Refused("--to must name a directory.")
        mapping = [_read_mapping(text) for text in options["tablespace"]]
        moment = None if options["at"] is None else read_moment(server, options["at"], self.print_notice)
        at, warnings = (moment.at, moment.warnings) if moment else (None, ())
        for warning in warnings:
            self.print_notice(f"warning: {printable(warning)}")
        server, point = find_target(server, at, options["before"], self.print_notice)
        keys = parse_private_keys(read_keys(options["key_file"])) if options["key_file"] else ()
        progress = Progress(on_phase=self._show_phase) if options["verbosity"] else None
        try:
            result = recover_data_directory(
                RecoveryTarget(server, at, point, keys),
                Path(options["to"]).absolute(),
                by=user,
                progress=progress,
                mapping=mapping,
            )
        except JobFailed as error:
            raise CommandError(printable(f"The recovery failed: {error}"), returncode=1) from error
        for warning in result.route.warnings:
            self.print_notice(f"warning: {printable(warning)}")
        if options["json"]:
            self.print_json(_as_dict(result) | {"warnings": [*warnings, *result.route.warnings]})
        else:
            self._report(result)
        if result.owner and not can_access(result.owner, result.path):
            self.print_notice(
                f"PostgreSQL cannot run as root, and the files' owner {result.owner.name} cannot reach the "
                "directory. Move it, or give it to an account that can with `chown -R`."
            )
        for each in result.tablespaces:
            if result.owner and each.directory and not can_access(result.owner, each.directory):
                self.print_notice(
                    f"The files' owner {result.owner.name} cannot reach {printable(str(each.directory))}. "
                    "Let it enter the parent directories before you start the server."
                )

    def _show_phase(self, phase: str) -> None:
        self.stderr.write(f"{phase.capitalize()}…", str)

    def _report(self, result: DataDirectory) -> None:
        server, last = result.route.target.server, result.stop.last_commit_at
        self.print_line(printable(f"Recovered {server.name} (PostgreSQL {server.major}) into {result.path}."))
        self.print_line(f"  last commit  {format_time(last) if last else 'none since the base backup'}")
        self.print_line(f"  start        {escape_controls(result.start)}")
        self.print_line(f"  connect      {escape_controls(result.connect)}")
        self.print_line(f"  timeline     {result.route.new_timeline}")
        for each in result.tablespaces:
            self.print_line(f"  tablespace   {printable(f'{each} in {each.path(result.path)}')}")
        self.print_line("")
        self.print_line("Before it goes into service:")
        for number, step in enumerate(result.steps, 1):
            self.print_line(f"{number:>2}. {printable(step.text)}")
            for action in step.actions:
                self.print_line(escape_controls(f"    {HEADINGS[action.kind].format(action.file)}:"))
                for line in action.lines:
                    self.print_line(f"      {escape_controls(line)}")


def _read_mapping(text: str) -> tuple[str, Path]:
    name, _, directory = require_text(text, "--tablespace").partition("=")
    if not (name and directory):
        raise Refused("--tablespace must have the form NAME=DIR.")
    return name, Path(directory).absolute()


def _as_dict(result: DataDirectory) -> dict[str, Any]:
    route, last = result.route, result.stop.last_commit_at
    return {
        "server": route.target.server.name,
        "major": route.target.server.major,
        "path": str(result.path),
        "owner": result.owner.name if result.owner else None,
        "pg_ctl": str(result.programs / "pg_ctl"),
        "base_backup_id": str(route.plan.base.backup_id),
        "timeline": route.plan.timeline,
        "stop_lsn": format_lsn(result.stop.end_lsn),
        "last_commit_at": iso_time(last),
        "at": iso_time(route.target.at),
        "new_timeline": route.new_timeline,
        "connect": result.connect,
        "tablespaces": [
            {
                "oid": each.oid,
                "name": each.name or None,
                "source_path": each.location or None,
                "path": str(each.path(result.path)),
                "in_place": each.directory is None,
            }
            for each in result.tablespaces
        ],
        "steps": [asdict(step) for step in result.steps],
    }
