"""The panel of recent changes, which leads to the Restore button's pages. It may be empty."""

from __future__ import annotations

from django import template
from django.template.loader import render_to_string

from dashboard.pages.common.base import current_user
from jobs.models import Database
from jobs.repair.incidents import STOP_WRITERS_FIRST
from jobs.requests.guide.evidence import recent_incidents
from jobs.requests.guide.proposal import situation_of

MAX_CHANGES = 5

register = template.Library()


@register.simple_tag(takes_context=True)
def recent_changes(context: template.Context, database: Database | None = None) -> str:
    found = recent_incidents(current_user(context["request"]), database)
    rows = [(place, each, situation_of(each)) for place, each in found[:MAX_CHANGES]]
    values = {"rows": rows, "more": len(found) - len(rows), "names_databases": database is None}
    if any(incident.may_reuse_keys for _, incident in found):
        values["first_step"] = STOP_WRITERS_FIRST
    return render_to_string("restore_guide/recent_changes.html", values) if found else ""
