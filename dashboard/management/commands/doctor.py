"""The `doctor` command, which checks the installation and explains how to fix problems."""

from __future__ import annotations

import logging
from typing import Any

from django.core.management.base import CommandParser

from dashboard.health.doctor.run import run_checks
from dashboard.management.base import PgbrCommand, add_json_option
from dashboard.management.text import printable
from jobs.runtime.finding import Finding, Level
from pgbr.util.text import pluralize

LEVEL_LABELS = {Level.OK: "ok", Level.WARNING: "note", Level.FAILED: "FAILED"}
# Display names of checks whose names in the JSON output must not change.
SUBJECT_LABELS = {
    "scratch folder": "temporary directory",
    "backup folder": "backup directory",
    "backup of pgbr itself": "metadata database backup",
    "end of tools": "child processes",
}


class Command(PgbrCommand):
    help = "Check the installation and explain how to fix problems. Exit with status 1 if a check fails."
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        add_json_option(parser)

    def handle(self, **options: Any) -> None:
        # An unreachable storage is reported as a finding, so do not also log each retry.
        logging.getLogger("pgbr.storage").setLevel(logging.ERROR)
        failures = 0
        for finding in run_checks():
            if finding.level is Level.FAILED:
                failures += 1
            if options["json"]:
                status = Level(finding.level).name.lower()
                self.print_json(
                    {
                        "check": finding.title,
                        "status": status,
                        "message": finding.detail,
                        "remedy": finding.remedy,
                    }
                )
            else:
                self._show(finding)
        if not options["json"]:
            summary = f"{pluralize(failures, 'check')} failed. See the suggested fixes above."
            self.print_line(summary if failures else "No checks failed.")
        if failures:
            raise SystemExit(1)

    def _show(self, finding: Finding) -> None:
        styles = {
            Level.OK: self.style.SUCCESS,
            Level.WARNING: self.style.WARNING,
            Level.FAILED: self.style.ERROR,
        }
        level = Level(finding.level)
        mark = styles[level](f"{LEVEL_LABELS[level]:<7}")
        subject = SUBJECT_LABELS.get(finding.title, finding.title)
        self.print_line(f"{mark}{subject}: {printable(finding.detail)}")
        if finding.remedy:
            self.print_line(f"       -> {printable(finding.remedy)}")
