"""The `doctor` command, which checks the installation and explains how to fix problems."""

from __future__ import annotations

import logging
from typing import Any

from django.core.management.base import CommandParser

from jobs.health.doctor.finding import Finding, Level
from jobs.health.doctor.run import run_checks
from jobs.management.base import PgbrCommand, add_json_option
from jobs.management.text import printable

LEVEL_LABELS = {Level.OK: "ok", Level.WARNING: "note", Level.FAILED: "FAILED"}


class Command(PgbrCommand):
    help = "Check everything a run needs, and say how to mend what is missing. Exit code 1 if anything is."
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        add_json_option(parser)

    def handle(self, **options: Any) -> None:
        # An unreachable storage is reported as a finding, so do not also log each retry.
        logging.getLogger("jobs.storage").setLevel(logging.ERROR)
        failures = 0
        for finding in run_checks():
            failures += finding.level is Level.FAILED
            if options["json"]:
                self.print_json(finding.as_dict())
            else:
                self._show(finding)
        if not options["json"]:
            summary = f"{failures} to mend; each line above says how."
            self.print_line(summary if failures else "Everything a run needs is there.")
        if failures:
            raise SystemExit(1)

    def _show(self, finding: Finding) -> None:
        styles = {
            Level.OK: self.style.SUCCESS,
            Level.WARNING: self.style.WARNING,
            Level.FAILED: self.style.ERROR,
        }
        mark = styles[finding.level](f"{LEVEL_LABELS[finding.level]:<7}")
        self.print_line(f"{mark}{finding.subject}: {printable(finding.message)}")
        if finding.remedy:
            self.print_line(f"       -> {printable(finding.remedy)}")
