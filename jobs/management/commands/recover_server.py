"""The `recover_server` command, which recovers a whole server into a data directory on this host."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError, CommandParser

from jobs.crypto.age import parse_private_keys
from jobs.management.arguments import read_keys, read_time, require_text
from jobs.management.base import PgbrCommand, Refused, acting_user, add_json_option, add_user_option
from jobs.management.text import printable
from jobs.pgtools.wal.lsn import format_lsn
from jobs.pitr.points import find_point
from jobs.pitr.recovery.data_directory import DataDirectory, recover_data_directory
from jobs.pitr.recovery.replay import Progress
from jobs.pitr.recovery.target import RecoveryTarget
from jobs.pitr.recovery.temporary_server import SOURCE_SUFFIX
from jobs.pitr.recovery.times import format_time
from jobs.pitr.servers import find_server
from jobs.processors.base import JobFailed
from pgbr.postgres.os_user import can_access


class Command(PgbrCommand):
    help = (
        "Recover a whole server into a data directory that is ready to start. This runs here, not on a "
        "worker. Exit with status 1 if the recovery fails."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="a server, or any database on it")
        moment = parser.add_mutually_exclusive_group(required=True)
        moment.add_argument(
            "--at", metavar="TIME", help="recover every commit up to this time (default time zone: UTC)"
        )
        moment.add_argument(
            "--before", metavar="ID", help="recover to just before this point (see list_recovery_points)"
        )
        parser.add_argument("--to", required=True, metavar="DIR", help="a new or empty directory")
        parser.add_argument(
            "--key-file", metavar="PATH", help="private key of an encrypted storage (- for stdin)"
        )
        add_user_option(parser)
        add_json_option(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"], options["team"])
        server = find_server(options["name"], user)
        if not require_text(options["to"], "--to"):
            raise Refused("--to must name a directory.")
        at = None if options["at"] is None else read_time(options["at"], self.print_notice)
        point = find_point(server, options["before"]) if at is None else None
        keys = parse_private_keys(read_keys(options["key_file"])) if options["key_file"] else ()
        progress = Progress(on_phase=self._show_phase) if options["verbosity"] else None
        try:
            result = recover_data_directory(
                RecoveryTarget(server, at, point, keys),
                Path(options["to"]).absolute(),
                by=user,
                progress=progress,
            )
        except JobFailed as error:
            raise CommandError(printable(f"The recovery failed: {error}"), returncode=1) from error
        if options["json"]:
            self.print_json(_as_dict(result))
        else:
            self._report(result)
        if result.owner and not can_access(result.owner, result.path):
            self.print_notice(
                f"PostgreSQL cannot run as root, and the files' owner {result.owner.name} cannot reach the "
                "directory. Move it, or give it to an account that can with `chown -R`."
            )

    def _show_phase(self, phase: str) -> None:
        self.stderr.write(f"{phase.capitalize()}…", str)

    def _report(self, result: DataDirectory) -> None:
        server, last = result.route.target.server, result.stop.last_commit_at
        as_owner = ["runuser", "-u", result.owner.name, "--"] if result.owner else []  # only as root
        start = [*as_owner, str(result.programs / "pg_ctl"), "-D", str(result.path), "start"]
        connect = [*as_owner, str(result.programs / "psql"), "-h", str(result.path), "-U", "postgres"]
        self.print_line(printable(f"Recovered {server.name} (PostgreSQL {server.major}) into {result.path}."))
        self.print_line(f"  last commit  {format_time(last) if last else 'none since the base backup'}")
        self.print_line(f"  start        {printable(shlex.join(start))}")
        self.print_line(f"  connect      {printable(shlex.join(connect))}")
        self.print_line(
            "The server listens only on its own socket, and archiving and subscriptions are off (see "
            f"postgresql.auto.conf). The source's configuration files end in {SOURCE_SUFFIX}."
        )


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
        "last_commit_at": last.isoformat() if last else None,
    }
