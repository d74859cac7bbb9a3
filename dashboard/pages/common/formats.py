"""Display formatting for sizes, durations, times, status badges and buttons.

Functions that return markup escape all of their input.
"""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import cycle
from typing import Any

from django.utils import timezone
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from dashboard.pages.common.option_labels import with_labels
from jobs.runtime.progress_state import blocked_message, outage_message
from jobs.runtime.summaries import format_problems
from pgbr.postgres.dump.scope import BASE_BACKUP, Scope
from pgbr.storage.base import FOREVER
from pgbr.util.text import format_age, format_bytes, format_duration

EMPTY_VALUE = "\u2013"  # an en dash
# Icons differ in shape, so that a status can be recognized without its color.
ICONS = {
    "pending": "○",
    "waiting": "○",
    "active": "◐",
    "running": "◐",
    "completed": "✓",
    "good": "✓",
    "failed": "✕",
    "cancelled": "⊘",
    "writing": "◐",
    "deleting": "⊘",
    "warning": "!",
    "stop": "✕",
    "warn": "!",
    "ok": "✓",
}
STATUS_LABELS = {"pending": "queued", "waiting": "queued", "active": "running"}
LEVEL_LABELS = {"warn": "warning"}
DRILL_BADGES = {
    "proven": ("good", "Drill passed"),
    "partly": ("warning", "Passed with gaps"),
    "failed": ("failed", "Drill failed"),
}
UNFINISHED = ("pending", "running")


def size(count: object) -> str:
    """Format a number of bytes as a readable size. Return a dash for a non-number, as JSON may hold."""
    return format_bytes(count) if isinstance(count, int | float) else EMPTY_VALUE


def listed(found: object) -> list[Any]:
    """Return a JSON value if it is a list, or an empty list otherwise."""
    return found if isinstance(found, list) else []


def duration(seconds: object) -> str:
    """Format a number of seconds as a readable duration. Return a dash for a non-number."""
    return format_duration(seconds) if isinstance(seconds, int | float) else EMPTY_VALUE


def format_elapsed(start: datetime | None, end: datetime | None) -> SafeString | str:
    """Format the time from `start` to `end`. Without an end, return a live counter since `start`."""
    if start is None:
        return EMPTY_VALUE
    if end is not None:
        return duration((end - start).total_seconds())
    words = duration((timezone.now() - start).total_seconds())
    return format_html('<span data-since="{}">{}</span>', start.astimezone(UTC).isoformat(), words)


def age(moment: datetime, now: datetime | None = None) -> str:
    """Format a time relative to now, such as "just now", "5 minutes ago" or "in 2 hours"."""
    return format_age(moment, now or timezone.now())


def exact(moment: datetime) -> str:
    """Format a time in the viewer's time zone, such as "2026-11-30 09:15:02 CET"."""
    return f"{to_local_time(moment):%Y-%m-%d %H:%M:%S %Z}"


def to_local_time(moment: datetime) -> datetime:
    """Convert a time to the viewer's time zone, or to UTC if that would overflow the date range."""
    try:
        return timezone.localtime(moment)
    except OverflowError:
        return moment.astimezone(UTC)


def codes(text: str) -> SafeString:
    """Escape a message. What it has in backticks becomes a control's label, or else a <code> element."""
    marked = zip(with_labels(text).split("`"), cycle(("{}", "<code>{}</code>")))
    return format_html_join("", "{}", ((format_html(form, part),) for part, form in marked))


def command_words(command: str) -> SafeString:
    """Escape a command line and wrap each word in an element, so that lines do not break at hyphens."""
    return format_html_join(" ", "<span>{}</span>", ((word,) for word in command.split(" ")))


def when(moment: datetime | None) -> SafeString | str:
    """Return a <time> element with the relative time, and the exact time as its tooltip."""
    if moment is None:
        return EMPTY_VALUE
    return format_html(
        '<time datetime="{}" title="{}" data-age>{}</time>',
        moment.astimezone(UTC).isoformat(),
        exact(moment),
        age(moment),
    )


def minute(moment: datetime) -> str:
    """Format a time in the viewer's time zone, such as "2026-11-30 09:15"."""
    return f"{to_local_time(moment):%Y-%m-%d %H:%M}"


def dated(moment: datetime | None) -> SafeString | str:
    """Return a time for a list: the date and time of day, followed by the age."""
    if moment is None:
        return EMPTY_VALUE
    return format_html('<span class="dated"><span>{}</span> {}</span>', minute(moment), when(moment))


def marks(row: Any) -> SafeString:
    """Return the data attributes that the live update script needs for a history or queue row."""
    if row.status not in (*UNFINISHED, "active"):  # A running queue row is "active".
        return format_html('data-job="{}"', row.pk)
    words = (row.pk, row.queue, row.status, row.user_id)
    return format_html('data-job="{}" data-queue="{}" data-state="{}" data-user="{}"', *words)


def lock(until: datetime | None) -> str:
    """Describe the object lock that prevents deletion, or return "" if there is none or it expired."""
    if until is None or until <= timezone.now():
        return ""
    return "locked by a legal hold" if until >= FOREVER else f"locked until {exact(until)}"


def status(word: str, shown: str | None = None) -> SafeString:
    """Return a status badge. `shown` overrides its text, which defaults to the status's label."""
    known = word if word in ICONS else "pending"
    return format_html(
        '<span class="badge badge-{}"><span class="badge-icon" aria-hidden="true">{}</span>'
        '<span class="badge-text">{}</span></span>',
        known,
        ICONS[known],
        shown or STATUS_LABELS.get(word, word),
    )


def outcome(row: Any, shown: str | None = None) -> SafeString:
    """Return a job's status badge, noting whether it is blocked, unfinished or undone."""
    if row.status == "running" and blocked_message(row.progress):
        return blocked()
    if row.status == "running" and outage_message(row.progress):
        return status("warning", "waiting for storage")
    undone = f"{row.status}, undone" if getattr(row, "undone_at", None) else None
    if getattr(row, "unfinished", False):
        return unfinished(is_undone=bool(undone))
    if getattr(row, "lacks_valid_copy", False):
        return status("failed", "no valid copy")
    # Earlier releases recorded no risk for this.
    if row.status == "completed" and not undone and getattr(row, "source_changed", False):
        return status("warning", "completed, source changed")
    if row.status == "completed" and not undone and getattr(row, "source_may_have_changed", False):
        return status("warning", "completed, source may have changed")
    return status(row.status, shown or undone)


def unfinished(*, is_undone: bool) -> SafeString:
    return status("warning", "unfinished, undone" if is_undone else "unfinished")


def blocked() -> SafeString:
    """Return the badge of a running job that is waiting for a lock."""
    return status("warning", "blocked by a lock")


def warning_count(row: Any) -> SafeString | str:
    """Return the number of a job's warnings, with the first one on hover; "" if it has none."""
    warnings = listed(row.warnings)
    if not warnings:
        return ""
    count = format_problems(0, len(warnings))
    return format_html(' <span class="quiet-text" title="{}">{}</span>', warnings[0], count)


def scope(value: Scope) -> SafeString | str:
    """Return a backup's scope: a warning badge if it is partial, otherwise plain text with its omissions."""
    if value.is_full or value.kind == BASE_BACKUP:
        return value.description
    return format_html('<span title="{}">{}</span>', value.description, status("warning", value.label))


def proof(word: str | None) -> SafeString | str:
    """Return a badge for a backup's drill result, or a dash if it has not been tested."""
    return status(*DRILL_BADGES[word]) if word in DRILL_BADGES else EMPTY_VALUE


def level(word: str) -> SafeString:
    """Return a badge for a finding's level: "stop", "warn" or "ok"."""
    return status(word, LEVEL_LABELS.get(word, word))


def row_buttons(*buttons: SafeString) -> SafeString:
    """Return the cell with a list row's buttons."""
    return format_html('<span class="row-buttons">{}</span>', format_html_join("", "{}", zip(buttons)))


def link_button(label: str, url: str) -> SafeString:
    return format_html('<a class="button quiet" href="{}">{}</a>', url, label)


def post_button(label: str, url: str) -> SafeString:
    return format_html('<button class="button quiet" type="submit" formaction="{}">{}</button>', url, label)
