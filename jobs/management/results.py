"""The text that commands print about a job that has ended or cannot start."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from jobs.history.listing import JobView
from jobs.management.text import format_elapsed, format_size, format_time, printable
from jobs.models.history import Proof, Status
from jobs.pitr.recovery.times import format_time as format_exact_time
from pgbr.invocation import command

MAX_WARNINGS = 20
# No entry for a failed drill: its job fails.
DRILL_LABELS = {Proof.PROVEN.value: "passed", Proof.PARTLY.value: "passed with gaps"}


def format_result(view: JobView, warnings: Sequence[str] | None = None) -> str:
    """Describe a job's result in a few lines. `warnings` are those to list, by default all."""
    warnings = view.warnings if warnings is None else warnings
    if view.status != Status.COMPLETED:
        return printable(f"{view.status}: {view.error or 'no reason was recorded'}")
    lines = [f"completed in {format_elapsed(view.started_at, view.completed_at)}"]
    if view.failed_statements:
        lines[0] += f" with {view.problems}"
    if view.subject.scope:
        lines += [f"  scope   {printable(view.subject.scope.description)}"]
    if view.storage_key:
        lines += [f"  size    {format_size(view.size)}", f"  sha256  {view.sha256}"]
        lines += [f"  key     {printable(view.storage_key)}"]
    if view.label:
        lines += [f"  label   {printable(view.label)}"]
    if view.pinned or view.expires_at:
        lines += [f"  expires {'never (pinned)' if view.pinned else format_time(view.expires_at)}"]
    if view.expired_at:
        lines += [f"  expired {format_time(view.expired_at)} (its files were deleted)"]
    if view.recovery and view.recovery.get("stop_lsn"):
        last = view.recovery.get("last_commit_at")
        moment = format_exact_time(datetime.fromisoformat(last)) if last else "before the base backup"
        lines += [f"  last commit recovered: {moment}"]
    if view.kept_name:
        undo = command(f"undo_restore {view.id}")
        lines += [f"  undo    `{undo}` (previous data: {printable(view.kept_name)})"]
    if view.proof in DRILL_LABELS:
        lines += [f"  drill   {DRILL_LABELS[view.proof]}"]
    if view.alarm:
        lines += [f"  anomaly: {printable(message)}" for message in view.alarm]
        lines += ["  If this is expected, click Acknowledge on the backup's page."]
    lines += [f"  note: {printable(note)}" for note in view.notes]
    lines += [f"  warning: {printable(message)}" for message in warnings[:MAX_WARNINGS]]
    if len(warnings) > MAX_WARNINGS:
        lines += [f"  … and {len(warnings) - MAX_WARNINGS} more warnings"]
    return "\n".join(lines)


def no_worker_message(queue: str) -> str:
    return (
        f"No worker is running for the {queue} queue, so the job stays queued. Start one with "
        f"`{command('runworker')}` (or `{command('run')}`)."
    )
