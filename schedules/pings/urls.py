"""The health check URL to call for each kind of ping."""

from __future__ import annotations

import re
from typing import Protocol
from urllib.parse import urlsplit

from schedules.models import PingKind

UUID_PATTERN = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
# Paths on healthchecks.io, hosted or self-hosted: a check's UUID, or a project key and a check's name.
UUID_CHECK_PATH = re.compile(rf"(/[^/]+)*/{UUID_PATTERN}", re.IGNORECASE)
NAMED_CHECK_PATH = re.compile(r"/[^/]+/[^/]+")
HEALTHCHECKS_HOST = "hc-ping.com"
SUCCESS_URL_HELP = (
    "With the address of a check of healthchecks.io as the success URL and no other, the rest follows: "
    "/start is called at the start, /fail after a failure."
)


class HasPingUrls(Protocol):
    """An object with ping URLs: a `Schedule` or a `Plan`."""

    @property
    def ping_start_url(self) -> str: ...

    @property
    def ping_success_url(self) -> str: ...

    @property
    def ping_failure_url(self) -> str: ...


def urls_by_kind(schedule: HasPingUrls) -> dict[str, str]:
    """Return a schedule's health check URLs by kind (start, success, failure), omitting unset ones.

    If the only URL is a healthchecks.io success URL, the start and failure URLs are derived from it.
    """
    start, success, failure = schedule.ping_start_url, schedule.ping_success_url, schedule.ping_failure_url
    if success and not start and not failure and is_healthchecks_url(success):
        start, failure = _append_path(success, "/start"), _append_path(success, "/fail")
    found = {PingKind.START.value: start, PingKind.SUCCESS.value: success, PingKind.FAILURE.value: failure}
    return {kind: url for kind, url in found.items() if url}


def is_healthchecks_url(url: str) -> bool:
    """Return whether the URL looks like a healthchecks.io check, hosted or self-hosted."""
    try:
        parts = urlsplit(url)
        host = parts.hostname
    except ValueError:
        return False
    path = parts.path.rstrip("/")
    return bool(UUID_CHECK_PATH.fullmatch(path)) or (
        host == HEALTHCHECKS_HOST and bool(NAMED_CHECK_PATH.fullmatch(path))
    )


def _append_path(url: str, suffix: str) -> str:
    parts = urlsplit(url)
    return parts._replace(path=parts.path.rstrip("/") + suffix).geturl()
