"""The `pgtools` command, which lists, installs and upgrades the PostgreSQL client tools."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser

from jobs.health.doctor import host
from jobs.management import text
from jobs.management.base import PgbrCommand, add_json_option
from jobs.pgtools.errors import NoClientTools
from jobs.pgtools.programs import binaries, install
from jobs.pgtools.programs.toolset import Toolset
from pgbr.embedded import server
from pgbr.embedded.home import Config
from pgbr.invocation import command
from pgbr.postgres import conda
from pgbr.postgres.server_tools import PACKAGE


class Command(PgbrCommand):
    help = "List, install and upgrade the PostgreSQL programs that pgbr uses."
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        majors = ", ".join(map(str, binaries.INSTALLABLE))
        actions = parser.add_subparsers(dest="action", required=True)
        add_json_option(actions.add_parser("list", help="list the installed versions in order of preference"))
        add = actions.add_parser(
            "install", help="download a major version from conda-forge, if it is missing"
        )
        add.add_argument("major", type=int, help=f"one of {majors}")
        add_json_option(add)
        upgrade = actions.add_parser("upgrade", help="install conda-forge's newest minor releases")
        upgrade.add_argument(
            "major", type=int, nargs="?", help=f"one of {majors} (default: all that pgbr has installed)"
        )
        add_json_option(upgrade)

    def handle(self, **options: Any) -> None:
        if options["action"] == "upgrade":
            self._upgrade(options["major"], as_json=options["json"])
            return
        if options["action"] == "install":
            toolsets = [binaries.install_toolset(options["major"], settings.PGTOOLS_FOLDER)]
        else:
            toolsets = host.find_toolsets()
        if options["json"]:
            for toolset in toolsets:
                self.print_json(_as_dict(toolset))
            return
        if not toolsets:
            self.print_line(
                f"No client tools were found. Run `{command('pgtools install MAJOR')}` "
                "or install postgresql-client."
            )
            return
        lines = [[tools.label, ", ".join(sorted(tools.compressors)), str(tools.bin)] for tools in toolsets]
        for line in text.format_table(("VERSION", "COMPRESSION", "DIRECTORY"), lines):
            self.print_line(line)

    def _upgrade(self, only: int | None, *, as_json: bool) -> None:
        """Upgrade the PostgreSQL programs that pgbr installed, and delete superseded builds.

        `only` limits the upgrade to one major version. A version that fails does not stop the others.
        """
        folder, failures = settings.PGTOOLS_FOLDER, []
        present = {tools.major for tools in install.installed_toolsets(folder)} & set(binaries.INSTALLABLE)
        majors = sorted(present) if only is None else [only]
        if not majors and not as_json:
            self.print_line(
                "pgbr has not installed any PostgreSQL version. Upgrade the system packages instead."
            )
        for major in majors:
            try:
                result = install.upgrade_toolset(major, folder)
            except NoClientTools as error:
                failures.append(str(error))
                continue
            if as_json:
                previous = result.before.label if result.before else None
                self.print_json(_as_dict(result.after) | {"previous": previous, "changed": result.changed})
            else:
                self.print_line(_describe(result))
        for build in conda.prune(folder, PACKAGE, _used_by_embedded_server()):
            self.stderr.write(f"Deleted the superseded build {build.prefix}.")
        if failures:
            raise NoClientTools(" ".join(failures))


def _describe(result: install.Upgrade) -> str:
    name = f"PostgreSQL {result.after.label}"
    if result.offered < result.after.version:
        return f"{name} is kept: conda-forge offers only {'.'.join(map(str, result.offered))}."
    if not result.changed:
        return f"{name} is the newest build on conda-forge."
    replaces = f" and replaces {result.before.label}" if result.before else ""
    line = f"{name} from conda-forge is installed{replaces}."
    if settings.EMBEDDED_DATABASE and Config(settings.PGBR_HOME).major() == result.after.major:
        line += (
            f" To restart the embedded server with it, run `{command('embedded_db stop')}` and "
            f"`{command('embedded_db start')}`."
        )
    return line


def _used_by_embedded_server() -> list[Path]:
    program = server.last_started_program(settings.PGBR_HOME)
    return [program.resolve().parent.parent] if program else []


def _as_dict(tools: Toolset) -> dict[str, Any]:
    return {
        "major": tools.major,
        "version": tools.label,
        "folder": str(tools.bin),
        "compression": sorted(tools.compressors),
    }
