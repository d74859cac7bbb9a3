"""A report as JSON and CSV. Times are ISO 8601 in UTC, and durations are seconds."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from pgbr.logs import escape_controls
from pgbr.util.spreadsheets import BYTE_ORDER_MARK, FORMULA_STARTS
from schedules.report.contents import DRILL_RESULTS, Drill, PeriodReport, Row

COUNTS = ("completed", "failed", "cancelled", "skipped", "partial", "encrypted", "offsite")
DATABASE_COLUMNS = (
    "database", "owner", "kind", "since", "until", *COUNTS,
    "longest_gap_seconds", "longest_gap_since", "longest_gap_until",
    *(f"drills_{result}" for result in DRILL_RESULTS), "slowest_restore_seconds", "notes",
    "lock", "locked_until", "locked_backup_at", "pitr_lock", "pitr_locked_until",
)  # fmt: skip
DRILL_COLUMNS = ("database", "owner", "kind", "completed_at", "result", "restore_seconds", "id", "backup_id")


def as_json(report: PeriodReport) -> dict[str, Any]:
    return {
        **_period(report),
        "generated_at": _time(report.generated_at),
        "history_since": _time(report.history_since),
        "notes": report.notes,
        "databases": [
            _figures(row) | {"drills": [_drill(drill) for drill in row.drills], "notes": row.notes}
            for row in report.rows
        ],
    }


def databases_csv(report: PeriodReport) -> str:
    """Return one line per database. Each repeats the period and the report's notes, to stand on its own."""
    lines = (
        _figures(row) | _period(report) | {"notes": " ".join(report.notes + row.notes)} for row in report.rows
    )
    return _csv(DATABASE_COLUMNS, lines)


def drills_csv(report: PeriodReport) -> str:
    return _csv(DRILL_COLUMNS, (_subject(row) | _drill(each) for row in report.rows for each in row.drills))


def _period(report: PeriodReport) -> dict[str, Any]:
    return {"since": _time(report.period.since), "until": _time(report.period.until)}


def _subject(row: Row) -> dict[str, Any]:
    return {"database": row.name, "owner": row.owner, "kind": row.kind}


def _figures(row: Row) -> dict[str, Any]:
    return {
        **_subject(row),
        **{name: getattr(row, name) for name in COUNTS},
        "longest_gap_seconds": row.gap and round(row.gap.seconds),
        "longest_gap_since": row.gap and _time(row.gap.since),
        "longest_gap_until": row.gap and _time(row.gap.until),
        **{f"drills_{result}": count for result, count in row.drill_counts.items()},
        "slowest_restore_seconds": row.slowest_restore,
        "lock": row.lock and row.lock.state,
        "locked_until": row.lock and _time(row.lock.until),
        "locked_backup_at": row.lock and _time(row.lock.backup_at),
        "pitr_lock": row.pitr_lock and row.pitr_lock.state,
        "pitr_locked_until": row.pitr_lock and _time(row.pitr_lock.until),
    }


def _drill(drill: Drill) -> dict[str, Any]:
    return {
        "id": str(drill.id),
        "backup_id": drill.backup_id and str(drill.backup_id),
        "completed_at": _time(drill.completed_at),
        "result": drill.result,
        "restore_seconds": drill.restore_seconds,
    }


def _time(moment: datetime | None) -> str | None:
    return moment.astimezone(UTC).isoformat() if moment else None


def _csv(columns: Sequence[str], lines: Iterable[Mapping[str, Any]]) -> str:
    output = io.StringIO()
    writer = csv.writer(output, quoting=csv.QUOTE_NONNUMERIC)
    writer.writerow(columns)
    writer.writerows([_cell(line[column]) for column in columns] for line in lines)
    return BYTE_ORDER_MARK + output.getvalue()


def _cell(value: object) -> object:
    """Return a value that a spreadsheet neither evaluates nor converts.

    Control characters are escaped, so a cell never starts a line. Where Excel splits lines at semicolons it
    ignores the quotes, so the text after a semicolon is guarded too.
    """
    if not isinstance(value, str):
        return value
    return ";".join(map(_guard_formula, escape_controls(value).split(";")))


def _guard_formula(text: str) -> str:
    return f"'{text}" if text.lstrip(' "').startswith(FORMULA_STARTS) else text
