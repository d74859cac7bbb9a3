"""Template tags for point-in-time recovery, mostly for pages that belong to `jobs`."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from django import template
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from dashboard.pages.pitr.overview import PointRow, ServerView
from jobs.models import Database, PitrServer
from jobs.pitr.moved_databases import server_left_by, unprotected_databases
from jobs.pitr.points.own_points import user_points
from jobs.pitr.servers import name_on_server, server_for
from jobs.pitr.setup.options import format_recovery_settings

MAX_POINTS = 3
STATEMENT = re.compile(r'\b(?:ALTER|GRANT|SELECT) (?:"[^"`]*"|[^;"`])*;')

register = template.Library()


@dataclass(frozen=True)
class DatabasePanel:
    """A database's server, if it has one, and the database's latest recovery points.

    `left` is the server that the database has moved away from, losing point-in-time recovery.
    """

    view: ServerView | None = None
    points: list[PointRow] = field(default_factory=list)
    left: PitrServer | None = None


@register.simple_tag
def pitr_of(database: Database) -> DatabasePanel:
    """Return the panel for a database's page. The template checks that the user is a superuser."""
    left = server_left_by(database)
    if left is not None or (server := server_for(database)) is None:
        return DatabasePanel(left=left)
    view = ServerView(server)
    points = user_points(server).filter(database_name=name_on_server(database))
    return DatabasePanel(view, view.rows(points[:MAX_POINTS]))


@register.filter
def moved_away(server: PitrServer) -> list[Database]:
    return unprotected_databases(server)


@register.filter
def recovery_settings(server: PitrServer) -> list[str]:
    return format_recovery_settings(server.recovery_settings)


@register.filter
def with_sql(text: str) -> SafeString:
    """Escape a text, and show its SQL statements and its parts in backticks as code."""
    return formats.codes(STATEMENT.sub(r"`\g<0>`", text).replace("``", "`"))


@register.simple_tag
def pitr_servers() -> list[PitrServer]:
    return list(PitrServer.objects.order_by("-enabled", "name"))
