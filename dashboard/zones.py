"""The viewer's time zone, which the browser reports in a cookie (static/pgbr/zone.js)."""

from __future__ import annotations

from collections.abc import Callable
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from django.http import HttpRequest, HttpResponseBase
from django.utils import timezone

COOKIE = "pgbr_zone"
LONGEST = 64  # The limit on characters in a time zone name.


class ViewerZone:
    """Middleware that activates the viewer's time zone, or UTC if the cookie is missing or invalid."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        with timezone.override(zone_named(request.COOKIES.get(COOKIE, ""))):
            return self._get_response(request)


def zone_named(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name) if 0 < len(name) <= LONGEST else ZoneInfo("UTC")
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return ZoneInfo("UTC")
