"""The `pgtools` command, which lists, installs and upgrades the PostgreSQL programs."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser

from dashboard.health.doctor import host
from dashboard.management import text
from dashboard.management.base import PgbrCommand, add_json_option
from pgbr.embedded import server
from pgbr.embedded.home import Config
from pgbr.invocation import command
from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs import binaries, install
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.servers import conda, extensions
from pgbr.postgres.servers.server_tools import PACKAGE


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
        add.add_argument(
            "--extension",
            action="append",
            default=[],
            choices=list(extensions.ADD_ONS),
            help="also download a build with this extension, for drills and recoveries (repeatable)",
        )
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
        directory = settings.PGTOOLS_FOLDER
        if options["action"] == "install":
            major, add_ons = options["major"], options["extension"]
            builds = [install.install_add_ons(major, add_ons, directory)] if add_ons else []
            toolsets = [binaries.install_toolset(major, directory)]
        else:
            toolsets, builds = host.find_toolsets(), extensions.add_on_builds(directory)
        if options["json"]:
            for row in [*map(_as_dict, toolsets), *map(_build_as_dict, builds)]:
                self.print_json(row)
            return
        if toolsets:
            rows = [[tools.label, ", ".join(sorted(tools.compressors)), str(tools.bin)] for tools in toolsets]
            self._print_table("COMPRESSION", rows)
        else:
            self.print_line(
                f"No client tools were found. Run `{command('pgtools install MAJOR')}` "
                "or install postgresql-client."
            )
        if builds:
            self.print_line("")
            self.print_line("For drills and recoveries only:")
            self._print_table("EXTENSIONS", [[each.label, _add_ons(each), str(each.bin)] for each in builds])

    def _print_table(self, detail: str, rows: list[list[str]]) -> None:
        self.print_lines(text.format_table(("VERSION", detail, "DIRECTORY"), rows))

    def _upgrade(self, only: int | None, *, as_json: bool) -> None:
        """Upgrade the PostgreSQL programs that pgbr installed, and delete superseded builds.

        `only` limits the upgrade to one major version. A version that fails does not stop the others.
        """
        directory, failures = settings.PGTOOLS_FOLDER, []
        present = {tools.major for tools in install.installed_toolsets(directory)} & set(binaries.INSTALLABLE)
        present |= {build.version[0] for build in extensions.add_on_builds(directory)}
        majors = sorted(present) if only is None else [only]
        if not majors and not as_json:
            self.print_line(
                "pgbr has not installed any PostgreSQL version. Upgrade the system packages instead."
            )
        for major in majors:
            try:
                self._upgrade_major(major, directory, as_json=as_json)
            except NoClientTools as error:
                failures.append(str(error))
        for package in (PACKAGE, *extensions.BUILDS):
            for build in conda.prune(directory, package, _used_by_embedded_server()):
                self.stderr.write(f"Deleted the superseded build {build.prefix}.")
        if failures:
            raise NoClientTools(" ".join(failures))

    def _upgrade_major(self, major: int, directory: Path, *, as_json: bool) -> None:
        result = install.upgrade_toolset(major, directory)
        if as_json:
            previous = result.before.label if result.before else None
            self.print_json(_as_dict(result.after) | {"previous": previous, "changed": result.changed})
        else:
            self.print_line(_describe(result))
        for before, after in install.upgrade_add_ons(major, directory):
            if as_json:
                self.print_json(
                    _build_as_dict(after) | {"previous": before.label, "changed": before != after}
                )
            else:
                state = "is up to date" if before == after else "from conda-forge is installed"
                self.print_line(f"PostgreSQL {after.label} with {_add_ons(after)} {state}.")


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
            f" To restart the embedded server with it, run `{command('embedded-db stop')}` and "
            f"`{command('embedded-db start')}`."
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


def _add_ons(build: conda.Build) -> str:
    return ", ".join(extensions.add_ons_of(build))


def _build_as_dict(build: conda.Build) -> dict[str, Any]:
    return {
        "major": build.version[0],
        "version": build.label,
        "folder": str(build.bin),
        "compression": [],  # pgbr does not use the client tools of these builds.
        "extensions": extensions.add_ons_of(build),
    }
