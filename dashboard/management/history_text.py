"""The result of a row history as text for a terminal."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from dataclasses import replace

from django.contrib.auth.models import User

from dashboard.management.text import format_time, printable
from jobs.models import Database
from jobs.pitr.servers import default_targets, name_on_server, repair_names
from jobs.row_history.display import (
    Excerpt,
    changed_values,
    describe_counts,
    describe_repeats,
    excerpt,
    fold_repeats,
    summarize_gaps,
)
from jobs.row_history.result import Entry, Gap
from jobs.row_history.stored import StoredHistory
from jobs.times import format_time as format_exact_time
from pgbr.invocation import command
from pgbr.logs import escape_controls
from pgbr.util.text import pluralize

NUMBER = re.compile(r"-?[0-9]+(\.[0-9]+)?")


def format_provisional(result: StoredHistory) -> Iterator[str]:
    history = result.history
    period = f"from {format_time(history.since)} to {format_time(history.until)}"
    yield f"Provisional result: only the changes {period} have been read so far."
    yield from _format_entries(result, unfolded=False)
    if result.revertible:
        yield f"To preview a revert of one of these now, run `{_preview_command(result, 'ID')}`."
    found = pluralize(len(history.entries), "transaction")
    yield f"Found {found} so far. The job continues, and its result for the whole period follows."
    yield ""


def format_history(result: StoredHistory, *, unfolded: bool) -> Iterator[str]:
    """Yield the changes first, so that the lines about what is missing stay on the screen."""
    yield from _format_entries(result, unfolded=unfolded)
    yield from format_coverage(result, unfolded=unfolded)
    ids = result.revertible
    if len(ids) == 1:
        yield f"To preview a revert of the whole transaction, run `{_preview_command(result, ids[0])}`."
    elif ids or any(gap.transaction for gap in result.history.gaps):
        yield f"To preview a revert of a whole transaction, run `{_preview_command(result, 'ID')}`."
    query = result.query
    if len(ids) > 1 and (query.columns or query.only):
        yield f"With `--ids`, `{command('history')}` prints the options that select all of them."
    elif ids and query.where:
        yield (
            "A script may have changed other rows in other transactions. To find those, replace `--where` "
            "with `--column` and `--where-new`, or with `--only`."
        )


def format_coverage(result: StoredHistory, *, unfolded: bool = True) -> Iterator[str]:
    """Yield the lines that say which period was read, and what is missing from it."""
    history = result.history
    period = f"from {format_time(history.since)} to {format_time(history.until)}"
    table = printable(history.table)
    if history.entries:
        yield f"Found {pluralize(len(history.entries), 'transaction')} in {table} {period}."
        yield from result.advice
    else:
        yield f"Found no matching change in {table} {period}."
        yield from result.advice
        if result.query.search:
            yield "The text is not a pattern, and quotes are part of it. Try one word."
        else:
            yield "A value must match exactly. Without `--where`, the changes to all rows are listed."
        yield "Other times were not read. An earlier `--since` helps only within the recovery window."
    yield from _format_gaps(history.gaps, unfolded=unfolded)
    for note in history.notes:
        yield f"note: {printable(note)}"


def _format_gaps(gaps: list[Gap], *, unfolded: bool) -> Iterator[str]:
    summary = summarize_gaps(gaps)
    if summary and not unfolded:
        yield f"This history is incomplete for {summary}. `--verbosity 2` lists what is missing."
        return
    if gaps:
        yield "This history is incomplete:"
    for gap in gaps:
        when = " to ".join(dict.fromkeys(map(format_exact_time, (gap.start, gap.end))))
        if gap.transaction:
            when += f", transaction {gap.transaction}"
        if gap.point:
            when += f", recovery point {gap.point}"
        yield f"  {when}: {printable(str(gap))}"


def format_recovery(database: Database, point_id: str, user: User) -> Iterator[str]:
    """Yield the command that brings back the tables which were lost at a recovery point, with its cost."""
    from jobs.guide.going_back import recovery_before  # It would slow every command that waits.

    proposal = recovery_before(database, point_id, by=user)
    if proposal is None:
        return
    words = [database.name, "--at", proposal.time, "--into", database.name]
    for table in proposal.tables:
        words += ["--table", table]
    yield escape_controls(f"To take back {proposal.title}, run `{command('recover')} {shlex.join(words)}`.")
    yield printable(" ".join([f"What is lost: {proposal.loss}", *proposal.warnings]))


def _format_entries(result: StoredHistory, *, unfolded: bool) -> Iterator[str]:
    entries = result.history.entries
    is_folded = result.query.search and not unfolded
    for line in fold_repeats(entries) if is_folded else [[entry] for entry in entries]:
        yield from _format_entry(line[0], names_tables=not result.query.table)
        if len(line) > 1:
            repeats = f"{describe_repeats(line)} since {format_time(line[-1].time)}"
            yield escape_controls(f"  {repeats}. This is the newest, and `--verbosity 2` lists them all.")
        yield ""


def _format_entry(entry: Entry, *, names_tables: bool) -> Iterator[str]:
    author = " (by pgbr)" if entry.by_pgbr else ""
    if entry.reverted_by:
        author = f" ({'partly ' if entry.partly_reverted else ''}reverted by job {entry.reverted_by})"
    yield f"{format_time(entry.time)}  {entry.transaction}  {describe_counts(entry)}{author}"
    for change in entry.changes:
        key = ", ".join(f"{name}={_literal(excerpt(value))}" for name, value in change.key.items())
        line = f"  {change.kind} {key or 'a row'}"
        if names_tables:
            line += f" in {change.table}"
        for name, label in change.labels.items():
            if name not in change.key:
                line += f", {name} {_literal(Excerpt(label))}"
        yield escape_controls(line)
        for name, values in changed_values(change):
            yield escape_controls(f"    {name}: {' -> '.join(map(_literal, values))}")
    if unlisted := sum(entry.counts.values()) - len(entry.changes):
        yield f"  {pluralize(unlisted, 'row')} not shown"
    if entry.summary:
        yield escape_controls(f"  The whole transaction {entry.summary}.")


def _literal(value: Excerpt) -> str:
    """Quote a value as in SQL, so that no text looks like NULL or like two values."""
    if value.text is None:
        return "(not read)" if value.is_unread else "NULL"
    text = value.text
    if not NUMBER.fullmatch(text):
        # A backslash is doubled to tell it from an escaped control character.
        text = "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
    return replace(value, text=text).with_marks


def _preview_command(result: StoredHistory, transaction: str) -> str:
    target = result.database.name
    if result.server.is_standby:  # The WAL is the standby's, and the repair writes to its primary.
        targets = default_targets(result.server, name_on_server(result.database))
        target = targets[0].name if targets else "PRIMARY"
    names = repair_names(result.server, result.database.name, target)
    return printable(f"{command('repair')} {shlex.join(names)} --transaction {transaction} --preview")
