"""The `status` command, which prints the Overview's table of databases and its problems."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils import timezone

from dashboard.health.database_rows import DatabaseRow, summarize
from dashboard.health.overview import OverviewState
from dashboard.health.problems import Problem
from dashboard.health.protection import Protection, protections
from dashboard.management.arguments import add_database_filter
from dashboard.management.base import UserCommand
from dashboard.management.text import format_elapsed, format_table, format_time, printable
from jobs import services
from jobs.alarms.incidents import STOP_WRITERS_FIRST
from jobs.models.history import DrillOutcome
from pgbr.invocation import command
from pgbr.util.text import iso_time

HEADERS = ("DATABASE", "STATUS", "WOULD BE LOST NOW", "LAST RESTORE TEST", "NEXT BACKUP")
TEST_RESULTS = {
    DrillOutcome.PASSED: "passed",
    DrillOutcome.WITH_GAPS: "passed with gaps",
    DrillOutcome.FAILED: "failed",
}


class Command(UserCommand):
    help = (
        "Show what each database would lose now, and the problems that need attention, as on the Overview. "
        "The exit status is 0 even if there are problems."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_database_filter(parser, "show only this database in the table; all problems are still listed")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        state = OverviewState(user)
        rows = state.rows
        if options["name"] is not None:
            database = services.find_database(user, options["name"])
            rows = [row for row in rows if row.database.pk == database.pk]
        found = protections(state.scope, [row.database.pk for row in rows])
        table = [(row, found[row.database.pk]) for row in rows]
        if options["json"]:
            self.print_json(_as_dict(table, state))
        else:
            self._print_table(table)
            self._print_problems(state)

    def _print_problems(self, state: OverviewState) -> None:
        if any(incident.may_reuse_keys for _, incident in state.incidents):
            self.print_line(f"\n{STOP_WRITERS_FIRST}")
        for database, incident in state.incidents:
            change = f"{incident} in {database.name}, at {format_time(incident.time)}"
            self.print_line(f"\nRecent change: {printable(change)}")
        for problem in state.problems:
            self.print_lines(_describe_problem(problem))
        if state.rows and not (state.problems or state.incidents):
            self.print_line("\nNo problems.")

    def _print_table(self, table: Sequence[tuple[DatabaseRow, Protection]]) -> None:
        if not table:
            self.print_line(f"No databases yet. Add one with `{command('database add NAME')}`.")
            return
        self.print_line(printable(summarize([row for row, _ in table])) + "\n\n")
        head, *lines = format_table(HEADERS, [_cells(*line) for line in table])
        self.print_line(head)
        for line, (row, protection) in zip(lines, table, strict=True):
            self.print_line(line)
            self.print_lines(f"    {printable(caveat)}" for caveat in _caveats(protection))
            if row.run and row.is_failing:
                self.print_line(f"    The last backup failed. See `{command(f'logs {row.run.id}')}`.")


def _cells(row: DatabaseRow, protection: Protection) -> list[str]:
    name = f"{row.database.name} ({row.owner})" if row.owner else row.database.name
    status = row.state.label
    return [printable(name), status, _loss(row, protection), _last_test(protection), _next_run(row)]


def _loss(row: DatabaseRow, protection: Protection) -> str:
    if protection.until:
        return f"{format_elapsed(protection.until, max(protection.until, timezone.now()))} of changes"
    if row.is_target:
        return "-"
    if protection.dump is None:
        return "everything"
    if protection.dump.scope.is_full:
        return "unknown"
    return "all but a partial backup" if protection.dump.scope.has_data else "all data"


def _caveats(protection: Protection) -> Iterator[str]:
    """Yield a sentence for each reason why more could be lost than the table says."""
    dump = protection.dump
    if dump and not protection.uses_wal:
        if dump.until is None:
            yield "The backup is from a standby that was behind."
        if not dump.scope.is_full or dump.scope.omissions:
            yield f"The backup's scope: {dump.scope.description}."
        if dump.lacks_rows:
            yield "The backup lacks some rows."
    if protection.uses_wal and protection.may_have_unlogged_tables:
        yield "Point-in-time recovery does not cover unlogged tables."
    if protection.is_stalled:
        yield "The recovery window is not advancing."


def _last_test(protection: Protection) -> str:
    test = protection.test
    if test is None:
        return "not tested"
    parts = [TEST_RESULTS[DrillOutcome(test.result)], format_time(test.at)]
    if test.scope is None:
        parts.append("point-in-time recovery")
    elif not test.scope.is_full:
        parts.append(test.scope.label)
    return ", ".join(parts)


def _next_run(row: DatabaseRow) -> str:
    if row.schedules.next_run:
        return format_time(row.schedules.next_run)
    if row.schedules.has_enabled:
        return "soon"
    return "disabled" if row.schedules.exists else "not scheduled"


def _title(problem: Problem) -> str:
    title = f"{problem.label or problem.name} {problem.kind.one}"
    return f"{title} ({problem.owner})" if problem.owner else title


def _describe_problem(problem: Problem) -> Iterator[str]:
    yield f"\n{problem.kind.label}: {printable(_title(problem))}"
    if problem.detail:
        yield f"  {printable(problem.detail)}"
    if advice := problem.doctor_advice or problem.advice:
        yield f"  -> {printable(advice)}"


def _as_dict(table: Sequence[tuple[DatabaseRow, Protection]], state: OverviewState) -> dict[str, Any]:
    changes = []
    for database, incident in state.incidents:
        changes.append({"database": database.name, "at": iso_time(incident.time), "title": str(incident)})
    return {
        "databases": [_database_as_dict(row, protection) for row, protection in table],
        "changes": changes,
        "problems": [_problem_as_dict(problem) for problem in state.problems],
    }


def _database_as_dict(row: DatabaseRow, protection: Protection) -> dict[str, Any]:
    test = protection.test
    return {
        "name": row.database.name,
        "owner": row.owner or None,
        "state": row.state.value,
        "protected_until": iso_time(protection.until),
        "caveats": list(_caveats(protection)),
        "last_test": test and {"at": iso_time(test.at), "result": test.result},
        "next_backup_at": iso_time(row.schedules.next_run),
    }


def _problem_as_dict(problem: Problem) -> dict[str, Any]:
    return {
        "kind": problem.kind.key,
        "level": problem.kind.label.lower(),
        "title": _title(problem),
        "detail": problem.detail,
        "remedy": problem.doctor_advice or problem.advice,
        "since": iso_time(problem.since),
    }
