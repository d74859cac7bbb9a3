"""Values as people read them: sizes, durations, ages, and a status as colour, icon and word.

Functions that return markup escape everything they are given.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from itertools import cycle
from typing import Any

from django.utils import timezone
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from jobs.pgtools.scope import Scope
from jobs.storage.base import FOREVER
from jobs.summaries import problems_in_words
from jobs.units import in_bytes, in_time

NOTHING = "\u2013"  # an en dash
_UTC = re.compile(r"\b(\d{4}-\d\d-\d\d \d\d:\d\d) UTC\b", re.ASCII)
PERIODS = ((86400 * 365, "year"), (86400 * 30, "month"), (86400, "day"), (3600, "hour"), (60, "minute"))
# An icon that differs in shape, so that a status is told without its colour.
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
LEVELS = {"warn": "warning"}
PROOFS = {
    "proven": ("good", "proven"),
    "partly": ("warning", "partly proven"),
    "failed": ("failed", "disproven"),
}
UNFINISHED = ("pending", "active", "running")


def size(count: object) -> str:
    """Bytes. What is no number (these come out of JSON too) is a dash."""
    return in_bytes(count) if isinstance(count, int | float) else NOTHING


def listed(found: object) -> list[Any]:
    """What should be a list, out of JSON; empty for anything else."""
    return found if isinstance(found, list) else []


def duration(seconds: object) -> str:
    """A dash for what is no number."""
    return in_time(seconds) if isinstance(seconds, int | float) else NOTHING


def between(start: datetime | None, end: datetime | None) -> SafeString | str:
    """How long it took; up to now, and ticking on, where it has not ended."""
    if start is None:
        return NOTHING
    if end is not None:
        return duration((end - start).total_seconds())
    words = duration((timezone.now() - start).total_seconds())
    return format_html('<span data-since="{}">{}</span>', start.astimezone(UTC).isoformat(), words)


def age(moment: datetime, now: datetime | None = None) -> str:
    """ "just now", "5 minutes ago", "in 2 hours"."""
    seconds = ((now or timezone.now()) - moment).total_seconds()
    distance = abs(seconds)
    if distance < 45:
        return "just now" if seconds >= 0 else "in a moment"
    length, name = next(((length, name) for length, name in PERIODS if distance >= length), PERIODS[-1])
    # What is to come is told as it was promised: a week begins as 7 days, not as 6.
    count = max(int(distance // length) if seconds >= 0 else round(distance / length), 1)
    words = f"{count} {name}" if count == 1 else f"{count} {name}s"
    return f"{words} ago" if seconds >= 0 else f"in {words}"


def exact(moment: datetime) -> str:
    """In the viewer's zone: "2026-11-30 09:15:02 CET"."""
    return f"{local(moment):%Y-%m-%d %H:%M:%S %Z}"


def local(moment: datetime) -> datetime:
    """In the viewer's zone; where its calendar ends before, in UTC."""
    try:
        return timezone.localtime(moment)
    except OverflowError:
        return moment.astimezone(UTC)


def local_times(text: str) -> str:
    """A text that was kept with a time of UTC in it, with that of the viewer's zone instead."""
    return _UTC.sub(_local, text)


def _local(found: re.Match[str]) -> str:
    """An uploaded file may be named after a time that there is not."""
    try:
        minute = timezone.localtime(datetime.fromisoformat(found[1]).replace(tzinfo=UTC))
    except (ValueError, OverflowError):
        return found[0]
    return f"{minute:%Y-%m-%d %H:%M %Z}"


def codes(text: str) -> SafeString:
    """What stands between `backticks` as code."""
    marked = zip(text.split("`"), cycle(("{}", "<code>{}</code>")))
    return format_html_join("", "{}", ((format_html(form, part),) for part, form in marked))


def when(moment: datetime | None) -> SafeString | str:
    """The relative time with the exact one on hover."""
    if moment is None:
        return NOTHING
    return format_html(
        '<time datetime="{}" title="{}" data-age>{}</time>',
        moment.astimezone(UTC).isoformat(),
        exact(moment),
        age(moment),
    )


def marks(row: Any) -> SafeString:
    """Attributes of an element that shows a job, of its history or of the queue, for the page's script."""
    if row.status not in UNFINISHED:
        return format_html('data-job="{}"', row.pk)
    words = (row.pk, row.queue, row.status, row.user_id)
    return format_html('data-job="{}" data-queue="{}" data-state="{}" data-user="{}"', *words)


def lock(until: datetime | None) -> str:
    """Of an object that nobody can delete before; "" when there is no lock (any more)."""
    if until is None or until <= timezone.now():
        return ""
    return "locked by a legal hold" if until >= FOREVER else f"locked until {exact(until)}"


def status(word: str, shown: str | None = None) -> SafeString:
    """A badge; `shown` is the word where it differs from the status itself."""
    known = word if word in ICONS else "pending"
    return format_html(
        '<span class="badge badge-{}"><span class="badge-icon" aria-hidden="true">{}</span>{}</span>',
        known,
        ICONS[known],
        shown or word,
    )


def outcome(row: Any, shown: str | None = None) -> SafeString:
    """The badge of a job; that what it wrote was undone since is said in words."""
    undone = f"{row.status}, undone" if getattr(row, "undone_at", None) else None
    if row.status == "completed" and not undone and getattr(row, "failed_statements", 0):
        return completed_with_errors(row.failed_statements)
    return status(row.status, shown or undone)


def completed_with_errors(failed_statements: int) -> SafeString:
    return status("warning", f"completed with {problems_in_words(failed_statements, 0)}")


def warning_count(row: Any) -> SafeString | str:
    """Return the number of a job's warnings, with the first one on hover; "" if it has none."""
    warnings = listed(row.warnings)
    if not warnings:
        return ""
    count = problems_in_words(0, len(warnings))
    return format_html(' <span class="quiet-text" title="{}">{}</span>', warnings[0], count)


def scope(value: Scope) -> SafeString | str:
    """Return a backup's scope: a warning badge if it is partial, otherwise plain text with its omissions."""
    if value.is_full:
        return value.description
    return format_html('<span title="{}">{}</span>', value.description, status("warning", value.label))


def proof(word: str | None) -> SafeString | str:
    """What a drill has found of a backup; a dash before there was one."""
    return status(*PROOFS[word]) if word in PROOFS else NOTHING


def level(word: str) -> SafeString:
    """Of a finding: stop, warn or ok."""
    return status(word, LEVELS.get(word, word))
