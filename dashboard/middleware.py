"""Middleware for client addresses, cookies, time zones, response headers and auditing.

The browser reports its time zone in a cookie (static/pgbr/zone.js). Forms accept no files: `/api/uploads`
reads the raw request body instead.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from django.conf import settings
from django.core.exceptions import RequestDataTooBig
from django.core.files.uploadhandler import FileUploadHandler
from django.http import HttpRequest, HttpResponseBase, HttpResponsePermanentRedirect
from django.middleware.common import CommonMiddleware
from django.utils import timezone

from jobs.access.audit import client_address

CONTENT_SECURITY_POLICY = (
    "default-src 'self'; img-src 'self' data:; object-src 'none'; base-uri 'none'; "
    "form-action 'self'; frame-ancestors 'none'"
)
ANY_HOST_PATHS = frozenset({"/api/health", "/api/ready", "/metrics"})
SESSION_KEY_PATTERN = re.compile(r"[a-z0-9]{8,40}")

TIME_ZONE_COOKIE = "pgbr_zone"
MAX_ZONE_NAME_CHARS = 64


class Middleware:
    """Base class for middleware, which passes the request on unchanged."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        return self._get_response(request)


class ClientAddressMiddleware(Middleware):
    """Middleware that sets REMOTE_ADDR to the client's address behind TRUSTED_PROXIES.

    A lockout then affects only the client that guessed passwords, not everyone behind the proxy.
    X-Forwarded-* headers from any other sender are ignored.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        super().__init__(get_response)
        self._trusted = [ipaddress.ip_network(entry, strict=False) for entry in settings.TRUSTED_PROXIES]

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        sender = request.META.get("REMOTE_ADDR", "")
        # An empty address means a Unix socket, which only a proxy on this host can open.
        if self._trusted and (not sender or self._is_proxy(_parse_address(sender))):
            forwarded = request.META.get("HTTP_X_FORWARDED_FOR", "")
            request.META["REMOTE_ADDR"] = self._forwarded_client(sender, forwarded)
        else:
            request.META.pop("HTTP_X_FORWARDED_PROTO", None)
        return self._get_response(request)

    def _forwarded_client(self, sender: str, forwarded: str) -> str:
        """Return the last forwarded address that is not a trusted proxy. Earlier ones may be forged."""
        for entry in reversed(forwarded.split(",")):
            found = _parse_address(entry)
            if found is None:
                break
            sender = str(found)
            if not self._is_proxy(found):
                break
        return sender

    def _is_proxy(self, address: IPv4Address | IPv6Address | None) -> bool:
        return address is not None and any(address in network for network in self._trusted)


def _parse_address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        found = ipaddress.ip_address(text.strip())
    except ValueError:
        return None
    mapped = found.ipv4_mapped if isinstance(found, IPv6Address) else None
    return mapped or found


class HostCheckMiddleware(CommonMiddleware):
    """Django's CommonMiddleware, except that probes and scrapes may use any host, such as a pod's address.

    Their responses contain no link, and the metrics still need a token or a login.
    """

    def process_request(self, request: HttpRequest) -> HttpResponsePermanentRedirect | None:
        return None if request.path_info in ANY_HOST_PATHS else super().process_request(request)


class SessionCookieMiddleware(Middleware):
    """Middleware that drops malformed session cookies, since PostgreSQL rejects NUL characters."""

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        if not SESSION_KEY_PATTERN.fullmatch(request.COOKIES.get(settings.SESSION_COOKIE_NAME, "")):
            request.COOKIES.pop(settings.SESSION_COOKIE_NAME, None)
        return self._get_response(request)


class ContentSecurityPolicyMiddleware(Middleware):
    """Middleware that sets a strict Content-Security-Policy header on every response.

    It is strict because pages have forms for database passwords.
    """

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self._get_response(request)
        response.headers["Content-Security-Policy"] = CONTENT_SECURITY_POLICY
        return response


class NoStoreMiddleware(Middleware):
    """Middleware that disables caching for responses without a Cache-Control header.

    After a logout, nothing is left for the back button or on the disk of a browser or proxy. Static files set
    their own lifetime.
    """

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self._get_response(request)
        response.headers.setdefault("Cache-Control", "no-store, private")
        return response


class AuditAddressMiddleware(Middleware):
    """Middleware that attaches the client's address to the activity events of a request."""

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        with client_address(request.META.get("REMOTE_ADDR", "")):
            return self._get_response(request)


class TimeZoneMiddleware(Middleware):
    """Middleware that activates the viewer's time zone, or UTC if the cookie is missing or invalid."""

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        with timezone.override(zone_or_utc(request.COOKIES.get(TIME_ZONE_COOKIE, ""))):
            return self._get_response(request)


def zone_or_utc(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name) if 0 < len(name) <= MAX_ZONE_NAME_CHARS else ZoneInfo("UTC")
    except ZoneInfoNotFoundError, ValueError, OSError:
        return ZoneInfo("UTC")


class RejectFilesHandler(FileUploadHandler):
    """An upload handler that answers 400 to any form with a file, before reading the file."""

    def new_file(self, *args: Any, **named: Any) -> None:  # noqa: ARG002  Django fixes the signature
        raise RequestDataTooBig("Forms do not accept files. Upload the file to /api/uploads.")

    def receive_data_chunk(self, raw_data: bytes, start: int) -> bytes | None:  # noqa: ARG002
        return None

    def file_complete(self, file_size: int) -> None:  # noqa: ARG002
        return None
