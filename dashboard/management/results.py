"""The text that commands print about a job that has ended or cannot start."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dashboard.management.text import format_elapsed, format_seconds, format_size, format_time, printable
from jobs.history.listing import JobView
from jobs.kinds import PREVIEWS
from jobs.models.history import DrillOutcome, Status
from jobs.models.records import RecoveryRecord
from jobs.risks.found import FoundRisk
from jobs.runtime.summaries import is_access_report
from jobs.times import format_time as format_exact_time
from pgbr.invocation import command
from pgbr.logs import escape_controls
from pgbr.util.text import join_first, pluralize

if TYPE_CHECKING:
    from jobs.repair.engine.model.advice import Advice
    from jobs.repair.engine.model.nearby import Nearby, NearbyLine, NearbyValues
    from jobs.repair.engine.model.samples import Blocker


MAX_WARNINGS = 20
MAX_UNRELATED = 3
# No entry for a failed drill: its job fails.
DRILL_LABELS = {DrillOutcome.PASSED.value: "passed", DrillOutcome.WITH_GAPS.value: "passed with gaps"}


def format_result(
    view: JobView,
    warnings: Sequence[str] | None = None,
    *,
    headline: str = "",
    nearby: Sequence[NearbyValues] = (),
    blockers: Sequence[Blocker] = (),
) -> str:
    """Describe a job's result in a few lines. `warnings` are those to list, by default all.

    `headline`, `nearby` and `blockers` have a preview's row values, for a user who may see them.
    """
    if warnings is None:
        warnings = view.warnings
    if view.status != Status.COMPLETED:
        reason = printable(f"{view.status}: {view.error or 'no reason was recorded'}")
        return "\n".join([reason, *_format_warnings(warnings)])
    ending = "unfinished after" if view.unfinished else "completed in"
    lines = [f"{ending} {format_elapsed(view.started_at, view.completed_at)}"]
    if view.failed_statements:
        lines[0] += f" with {view.problems}"
    if view.subject.kind.writes:
        lines += map(_format_risk, view.found_risks)
    lines += _format_backup(view)
    recovery = RecoveryRecord.read(view.recovery)
    if recovery.stop_lsn:
        last = recovery.last_commit_at
        moment = format_exact_time(last) if last else "before the base backup"
        lines += [f"  last commit recovered: {moment}"]
    lines += _format_repair(view, headline, nearby, blockers)
    if view.kept_name:
        undo = command(f"undo {view.id}")
        lines += [f"  undo    `{undo}` (previous data: {printable(view.kept_name)})"]
    if view.proof in DRILL_LABELS:
        lines += [f"  drill   {DRILL_LABELS[view.proof]}"]
    if view.alarm:
        for message in view.alarm:
            lines += [f"  anomaly: {printable(message)}"]
        lines += ["  If this is expected, click Acknowledge on the backup's page."]
    lines += [f"  note: {printable(note)}" for note in view.notes]
    return "\n".join([*lines, *_format_warnings(warnings)])


def _format_warnings(warnings: Sequence[str]) -> list[str]:
    lines = [f"  warning: {format_warning(message)}" for message in warnings[:MAX_WARNINGS]]
    if len(warnings) > MAX_WARNINGS:
        lines += [f"  … and {len(warnings) - MAX_WARNINGS} more warnings, which --json lists"]
    return lines


def format_warning(warning: str) -> str:
    """Make a job's warning safe for a terminal. The access check's keep their lines, for pasting."""
    if is_access_report(warning):
        return "\n    ".join(map(escape_controls, warning.split("\n")))
    return printable(warning)


def _format_risk(risk: FoundRisk) -> str:
    """Return a completed job's risk, which is either accepted or left. Its remedy may have lines of SQL."""
    text = "\n    ".join(map(escape_controls, risk.text.split("\n")))
    return f"  {'accepted' if risk.accepted else 'left'} ({risk.name}): {text}"


def _format_backup(view: JobView) -> list[str]:
    """Return the lines with a job's scope and with a backup's file, label and expiry."""
    lines: list[str] = []
    if view.subject.scope:
        lines += [f"  scope   {printable(view.subject.scope.description)}"]
    if view.storage_key:
        lines += [f"  size    {format_size(view.size)}", f"  sha256  {view.sha256}"]
        lines += [f"  key     {printable(view.storage_key)}"]
    if view.label:
        lines += [f"  label   {printable(view.label)}"]
    if view.pinned:
        lines += ["  expires never (pinned)"]
    elif view.expires_at:
        lines += [f"  expires {format_time(view.expires_at)}"]
    if view.expired_at:
        lines += [f"  expired {format_time(view.expired_at)} (its files were deleted)"]
    return lines


def _format_repair(
    view: JobView, headline: str, nearby: Sequence[NearbyValues], blockers: Sequence[Blocker]
) -> list[str]:
    """Return the lines with the counts of a repair or its preview, and the command that applies a preview."""
    repair = view.repair_record
    if not repair.result:
        return []
    # These would slow every command that starts a job.
    from jobs.repair.engine.model.advice import Advice
    from jobs.repair.engine.model.report import STOP_WRITERS, RepairReport
    from jobs.repair.orders.source import method_of

    report = RepairReport.from_dict(repair.result)
    advice = Advice(report)
    is_preview = view.subject.kind in PREVIEWS
    lines: list[str] = []
    if report.sequence_statements:
        lines += [f"  {STOP_WRITERS}", *(f"    {escape_controls(one)}" for one in report.sequence_statements)]
    if headline:
        lines += [f"  {printable(headline)}"]
    table_label = "preview" if is_preview else "changed"
    for table in report.shown_tables:
        lines += ["  " + printable(f"{table_label} {table.describe(is_preview=is_preview)}")]
    lines += _format_conflicts(view, advice, blockers)
    if report.audit_rows and repair.options["keep_audit_rows"]:
        lines += [
            "  " + printable(f"kept    {name}: {pluralize(rows, 'audit row')}")
            for name, rows in report.audit_rows.items()
        ]
        if is_preview:
            lines += ["  To delete the audit rows too, add `--no-keep-audit-rows`."]
    if not lines:
        lines += ["  no changes"]
    if report.skipped_kept:
        lines += [f"  `{command('job skipped-rows')} {view.id}` saves the rows with conflicts."]
    if is_preview and report.edited_columns:
        lines += [
            f"  To bring deleted rows back without their edits, add `{printable(report.discard_options)}`."
        ]
    lines += _format_nearby(view, report.nearby, nearby)
    lines += [f"  {printable(notice)}" for notice in repair.notices]
    if is_preview and (report.has_changes or advice.keep_columns):
        lines += [f"  {method_of(repair)}", f"  {report.locking_text}", *_apply_advice(view, advice)]
    elif report.blocked_seconds:
        lines += [f"  writers were blocked for {format_seconds(report.blocked_seconds)}"]
    elif report.has_changes:
        lines += ["  no table was locked, only the repaired rows and the parents of returning ones"]
    if is_preview:
        lines += _format_risks(view, advice.options)
    if is_preview and report.counters:
        options = " ".join(f"--adjust-column {shlex.quote(name)}" for name in report.counters)
        lines += [f"  If these are totals that later writes added to, add `{printable(options)}`."]
    return lines


def _format_conflicts(view: JobView, advice: Advice, blockers: Sequence[Blocker]) -> list[str]:
    """Return a line for each conflict, with a preview's advice. Those that follow from others come last."""
    report = advice.report
    is_preview = view.subject.kind in PREVIEWS
    by_conflict = {(blocker.table, blocker.reason): blocker for blocker in blockers}
    lines = []
    for conflict in sorted(report.conflicts, key=lambda one: (one.is_blocked, report.place_of(one.table))):
        label = "blocked:" if conflict.is_blocked else "conflict:"
        if view.repair_record.skip_conflicts or not is_preview:
            label = "skipped"
        lines += ["  " + printable(f"{label} {conflict}")]
        if conflict.is_blocked or not is_preview:
            continue
        blocker = by_conflict.get((conflict.table, conflict.reason))
        if blocker:
            lines += [f"    In the way: {printable(str(blocker))}."]
        lines += [f"    {printable(advice.remedy(conflict))}"]
        if blocker and blocker.transactions:
            adding = _adding(view, blocker.transactions)
            lines += [f"    To also revert the transactions that wrote it, run `{adding}`."]
    return lines


def _format_nearby(view: JobView, nearby: Nearby, values: Sequence[NearbyValues]) -> list[str]:
    lines = []
    if nearby.closest:
        lines += ["  These unselected transactions ran within seconds, and may be part of the same action:"]
        lines += [_format_nearby_line(line, values) for line in nearby.closest]
        lines += [f"  If they belong to the mistake, add them with `{_adding(view, nearby.closest_ids)}`."]
    if nearby.alike:
        lines += ["  Other transactions made a similar change within seconds:"]
        for line in nearby.alike:
            lines.append(_format_nearby_line(line, values))
        lines += [f"  They are not reverted unless you add them with `{_adding(view, nearby.alike_ids)}`."]
    if further := nearby.further[:MAX_UNRELATED]:
        lines += ["  These ran within seconds too. To add one, repeat `--transaction`."]
        lines += [_format_nearby_line(line, values) for line in further]
    if more := nearby.further_count - sum(len(line.transactions) for line in further):
        lines += [f"    … and {more:,} more"]
    if nearby.notice:
        lines += [f"  {nearby.notice}"]
    return lines


def _format_nearby_line(line: NearbyLine, values: Sequence[NearbyValues]) -> str:
    text = f"{join_first(line.transactions, 1)}: {line.describe(values)}"
    if titles := [f'"{title}"' for title in line.titles(values)]:
        text += f" ({join_first(titles, MAX_UNRELATED)})"
    return "    " + printable(f"{text}. {line.explanation}")


def _adding(view: JobView, ids: Sequence[str]) -> str:
    """Return the command that previews a job's transactions together with others."""
    from dashboard.management.repair_selection import policy_options
    from dashboard.management.transaction_options import transaction_options
    from jobs.pitr.servers import recorded_server, repair_names

    repair = view.repair_record
    server = recorded_server(RecoveryRecord.read(view.recovery))
    names = repair_names(server, view.database, view.database) if server else [view.database]
    options = [
        *transaction_options([*repair.transactions, *ids]),
        *policy_options(repair.options),
        "--preview",
    ]
    return f"{command('repair')} {escape_controls(shlex.join([*names, *options]))}"


def _format_risks(preview: JobView, advised_options: str) -> list[str]:
    """Return a line for each risk of a preview, and one with the command that accepts them."""
    lines = [f"  risk ({risk.name}): {printable(risk.text)}" for risk in preview.found_risks]
    accepting = [f"--accept={risk.name}" for risk in preview.found_risks if not risk.accepted]
    if accepting:
        options = " ".join([advised_options, *accepting]).strip()
        apply = f"{command('repair')} {shlex.quote(preview.database)} --apply {preview.id} {options}"
        lines += [f"  To accept the risks, use `{printable(apply)}`."]
    return lines


def _apply_advice(view: JobView, advice: Advice) -> list[str]:
    """Return the command that applies a preview. Of a period, the user must say what the mistake was."""
    repair = view.repair_record
    report = advice.report
    apply = printable(f"{command('repair')} {shlex.quote(view.database)} --apply {view.id} {advice.options}")
    if not advice.can_apply:
        step = "To see the remaining conflicts" if advice.keep_columns else "After resolving them"
        if advice.without_inserts:
            step = "To keep all inserted rows and revert the rest"
        against = f"{advice.against_skipping} {advice.instead_of_skipping}"
        return ["  " + printable(f"Nothing was changed. {against} {step}, run `{apply}`.")]
    options = "`--table`, `--column`, `--only` or `--where`"
    if repair.until and not (repair.columns or repair.groups or repair.added_selections):
        group = report.parts[0].id if len(report.parts) == 1 else "GROUP"
        return [
            f"  Nothing was changed. To revert a group that was a mistake, run `{apply} --group {group}`.",
            f"  You can repeat `--group`, or select with {options} instead.",
        ]
    lines = [f"  Nothing was changed. To repair these rows, run `{apply}`."]
    if len(report.parts or report.groups) > 1:
        lines += [f"  To revert only a part, add `--group`, {options}."]
    if sum(group.rows for group in report.groups) > 1:
        lines += [f"  `{command('job rows')} {view.id}` lists the rows, with IDs for `--leave-out`."]
    return lines


def no_worker_message(queue: str) -> str:
    return (
        f"No worker is running for the {queue} queue, so the job stays queued. Start one with "
        f"`{command('runworker')}` (or `{command('run')}`)."
    )
