"""The panel of recent changes, which leads to the Restore button's pages. It may be empty."""

from __future__ import annotations

from django import template
from django.template.loader import render_to_string

from dashboard.pages.common.base import current_user
from jobs.alarms.incidents import STOP_WRITERS_FIRST, Incident
from jobs.alarms.recent import recent_incidents
from jobs.guide.proposal import situation_of
from jobs.models import Database

MAX_CHANGES = 5
MAX_ROUTINE = 20

register = template.Library()


@register.simple_tag(takes_context=True)
def recent_changes(
    context: template.Context,
    database: Database | None = None,
    found: list[tuple[Database, Incident]] | None = None,
) -> str:
    """Render the panel. A page that has already loaded the changes passes them as `found`."""
    if found is None:
        found = recent_incidents(current_user(context["request"]), database, with_routine=True)
    if not found:
        return ""
    alarms, routine = [], []
    for place, incident in sorted(found, key=lambda each: each[1].is_repeat):
        row = place, incident, situation_of(incident)
        if incident.is_open:
            alarms.append(row)
        elif not incident.is_repeat:
            routine.append(row)
    values = {
        "rows": sorted(alarms[:MAX_CHANGES], key=lambda each: each[1].time, reverse=True),
        "more": len(alarms[MAX_CHANGES:]),
        "routine": routine[:MAX_ROUTINE],
        "names_databases": database is None,
        "csrf_token": context.get("csrf_token"),
    }
    if any(incident.may_reuse_keys for _, incident, _ in alarms):
        values["first_step"] = STOP_WRITERS_FIRST
    return render_to_string("restore_guide/recent_changes.html", values)
