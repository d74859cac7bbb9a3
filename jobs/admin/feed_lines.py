"""Presentation of activity feed entries."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.urls import reverse
from django.utils import timezone
from django.utils.dateparse import parse_datetime
from django.utils.html import format_html
from django.utils.safestring import SafeString

from jobs.admin import acts, formats
from jobs.admin.restore_history import target_in_words
from jobs.feed import Entry, Kind
from jobs.models.history import DRILL
from jobs.pgtools.scope import scope_of
from jobs.recording import between
from jobs.summaries import problems_in_words

UNFINISHED = ("pending", "running")


@dataclass(frozen=True)
class Line:
    """One feed entry prepared for display. `viewer` is the username of the user who views it."""

    entry: Entry
    viewer: str

    @property
    def is_job(self) -> bool:
        return self.entry.kind is not Kind.CHANGE

    @property
    def kind(self) -> str:
        return str(self.entry.kind).capitalize() if self.is_job else "Change"

    @property
    def icon(self) -> str:
        return {"backup": "↑", "restore": "↓", "migration": "→"}.get(self.entry.kind, "•")

    @property
    def url(self) -> str:
        model = f"{self.entry.kind}job" if self.is_job else "activityevent"
        return reverse(f"admin:jobs_{model}_change", args=[self.entry.id])

    @property
    def title(self) -> str:
        entry, facts = self.entry, self.entry.facts
        if entry.kind is Kind.CHANGE:
            return acts.sentence(_text(facts, "action"), _text(facts, "type"), entry.name, _text(facts, "by"))
        if entry.kind is Kind.MIGRATION:
            target = target_in_words(_text(facts, "target") or "a URL", _text(facts, "target_name"))
            return f"Migration {between(entry.name, target)}"
        if entry.kind is Kind.RESTORE and facts.get("mode") == DRILL:
            return f"Drill of {entry.name or 'a database'}"
        if entry.kind is Kind.RESTORE:
            return f"Restore into {target_in_words(entry.name or 'a database', _text(facts, 'target'))}"
        return f"Backup of {entry.name or 'a database'}"

    @property
    def state(self) -> SafeString | str:
        status, share = self.entry.status, self.entry.facts.get("share")
        if not status:
            return ""
        if status == "running" and isinstance(share, int | float):
            return formats.status(status, f"running {share:.0%}")
        if self.entry.facts.get("undone"):
            return formats.status(status, f"{status}, undone")
        if status == "completed" and (failed := self.entry.facts.get("failed_statements")):
            return formats.completed_with_errors(failed)
        return formats.status(status, "waiting" if status == "pending" else None)

    @property
    def facts(self) -> list[str]:
        """Return short details to display with the entry."""
        return _of_change(self.entry) if self.entry.kind is Kind.CHANGE else _of_job(self.entry)

    @property
    def error(self) -> str:
        return _text(self.entry.facts, "error").split("\n", 1)[0]

    @property
    def waits(self) -> str:
        """Return the reason that a queued job is waiting, which is not displayed as an error."""
        return self.error if self.entry.status == "pending" else ""

    @property
    def owner(self) -> str:
        """Return the owner's name, or "" if the owner is the viewer or the user who acted."""
        owner = self.entry.owner
        return "" if owner in ("", self.viewer, _text(self.entry.facts, "by")) else owner

    @property
    def day(self) -> str:
        """Return the heading for the entry's date in the viewer's time zone, such as "Today"."""
        day, today = formats.local(self.entry.at).date(), timezone.localdate()
        if day == today:
            return "Today"
        if (today - day).days == 1:
            return "Yesterday"
        return f"{day:%A, %-d %B}" if day.year == today.year else f"{day:%A, %-d %B %Y}"

    @property
    def marks(self) -> SafeString | str:
        """Return the HTML data attributes that the live update script uses to identify a job."""
        if not self.is_job:
            return ""
        if self.entry.status not in UNFINISHED:
            return format_html('data-job="{}"', self.entry.id)
        words = (self.entry.id, self.entry.kind, self.entry.status)
        return format_html('data-job="{}" data-queue="{}" data-state="{}"', *words)


def _of_change(entry: Entry) -> list[str]:
    return [f"{name}: {value}" for name, value in acts.details(entry.facts.get("detail"))][:4]


def _of_job(entry: Entry) -> list[str]:
    facts = entry.facts
    started, ended = _moment(facts, "started"), _moment(facts, "ended")
    found = []
    if entry.kind is Kind.BACKUP:
        found.append(scope_of(facts.get("flags")).description)
    if facts.get("size"):
        found.append(formats.size(facts["size"]))
    if started and ended:
        found.append(formats.between(started, ended))
    if facts.get("source"):
        found.append(f"from {formats.local_times(str(facts['source']))}")
    if facts.get("mode"):
        found.append(str(facts["mode"]))
    if facts.get("kept"):
        found.append(f"keeps {facts['kept']}")
    if warnings := formats.listed(facts.get("warnings")):
        found.append(problems_in_words(0, len(warnings)))
    return found


def _text(facts: dict[str, Any], name: str) -> str:
    return str(facts.get(name) or "")


def _moment(facts: dict[str, Any], name: str) -> datetime | None:
    text = facts.get(name)
    return parse_datetime(text) if isinstance(text, str) else None
