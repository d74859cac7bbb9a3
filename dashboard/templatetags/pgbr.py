"""Template filters and tags, mostly the formatters from `dashboard.pages.common.formats`."""

from collections.abc import Iterable

from django import template
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from dashboard.pages.common.backup_helpers import alert_mark
from dashboard.pages.common.filters import filter_form
from dashboard.pages.common.local_times import localize_timestamps
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.paging import format_thousands
from dashboard.pages.common.progress import job_progress
from jobs.access.audit import display_name
from jobs.access.roles import owner_label, owner_phrase
from jobs.catalog.open_alerts import OpenAlert, OpenAlerts
from jobs.models import BackupJob
from jobs.runtime.finding import Finding, LaterRows
from jobs.runtime.summaries import BEFORE_SCRIPT, UNCHECKED_PREFIX
from pgbr import __version__
from pgbr.invocation import public_command
from pgbr.postgres.dump.privileges import privileges_advice
from pgbr.util.text import format_limit

register = template.Library()

FORMATTERS = (
    "size", "duration", "when", "status", "outcome", "exact", "age", "level", "lock", "marks", "listed",
    "codes", "proof", "scope", "warning_count", "command_words", "dated", "minute",
)  # fmt: skip

for name in FORMATTERS:
    register.filter(name, getattr(formats, name))
register.filter("localize_timestamps", localize_timestamps)
register.filter("alert_mark", alert_mark)
register.filter("about", display_name)
register.filter("privileges_advice", lambda found: privileges_advice(list(map(str, formats.listed(found)))))
register.filter("owner_label", owner_label)
register.filter("owner_phrase", owner_phrase)
register.filter("filter_form", filter_form)
register.filter("labels", with_labels, is_safe=True)
register.filter("moving", job_progress)
register.simple_tag(formats.format_elapsed, name="between")
register.simple_tag(formats.status, name="badge")
register.filter("limit", format_limit)
register.filter("grouped", format_thousands)
register.simple_tag(public_command, name="command")


@register.simple_tag
def version() -> str:
    return __version__


@register.filter
def loses_later_rows(finding: Finding) -> bool:
    return isinstance(finding, LaterRows)


@register.filter
def of_owner(owner: str) -> SafeString:
    """Return an "of <owner>" suffix for a name, or "" if `owner` is empty."""
    return format_html(' <span class="quiet-text">of {}</span>', owner) if owner else SafeString("")


@register.filter
def split_script(warning: object) -> dict[str, str]:
    """Split a job's warning into its text and the SQL script that it may end with."""
    text, introduction, script = str(warning).partition(f"{BEFORE_SCRIPT}\n")
    return {"text": text + introduction, "script": script}


@register.filter
def unchecked_note(warning: object) -> str:
    """Return the text of the note about harms that pgbr cannot check for, or "" for another warning."""
    text = str(warning)
    return text.removeprefix(UNCHECKED_PREFIX) if text.startswith(UNCHECKED_PREFIX) else ""


@register.filter
def with_alerts(backups: Iterable[BackupJob]) -> list[tuple[BackupJob, OpenAlert | None]]:
    alerts = OpenAlerts()
    return [(backup, alerts.of(backup)) for backup in backups]
