"""Middleware for client addresses, cookie validation, security and cache headers, and auditing."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address

from django.conf import settings
from django.http import HttpRequest, HttpResponseBase

from jobs.recording import coming_from

POLICY = (
    "default-src 'self'; img-src 'self' data:; object-src 'none'; base-uri 'none'; "
    "form-action 'self'; frame-ancestors 'none'"
)
SESSION = re.compile(r"[a-z0-9]{8,40}")


class ClientAddress:
    """Middleware that sets REMOTE_ADDR to the client's address behind TRUSTED_PROXIES.

    A lockout then affects only the client that guessed passwords, not everyone behind the proxy.
    X-Forwarded-* headers from any other sender are ignored.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response
        self._trusted = [ipaddress.ip_network(word, strict=False) for word in settings.TRUSTED_PROXIES]

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        sender = request.META.get("REMOTE_ADDR", "")
        # An empty address means a Unix socket, which only a proxy on this host can open.
        if self._trusted and (not sender or self._is_proxy(_address(sender))):
            request.META["REMOTE_ADDR"] = self._client(sender, request.META.get("HTTP_X_FORWARDED_FOR", ""))
        else:
            request.META.pop("HTTP_X_FORWARDED_PROTO", None)
        return self._get_response(request)

    def _client(self, sender: str, forwarded: str) -> str:
        """Return the last forwarded address that is not a trusted proxy. Earlier ones may be forged."""
        for word in reversed(forwarded.split(",")):
            found = _address(word)
            if found is None:
                break
            sender = str(found)
            if not self._is_proxy(found):
                break
        return sender

    def _is_proxy(self, address: IPv4Address | IPv6Address | None) -> bool:
        return address is not None and any(address in network for network in self._trusted)


def _address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        found = ipaddress.ip_address(text.strip())
    except ValueError:
        return None
    mapped = found.ipv4_mapped if isinstance(found, IPv6Address) else None
    return mapped or found


class CookiesOfOurs:
    """Middleware that drops malformed session cookies, since PostgreSQL rejects NUL characters."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        if not SESSION.fullmatch(request.COOKIES.get(settings.SESSION_COOKIE_NAME, "")):
            request.COOKIES.pop(settings.SESSION_COOKIE_NAME, None)
        return self._get_response(request)


class ContentSecurityPolicy:
    """Middleware that sets a strict policy, because pages have forms for database passwords."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self._get_response(request)
        response.headers["Content-Security-Policy"] = POLICY
        return response


class NothingKept:
    """Middleware that disables caching for responses without a Cache-Control header.

    After a logout, nothing is left for the back button or on the disk of a browser or proxy. Static files set
    their own lifetime.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self._get_response(request)
        response.headers.setdefault("Cache-Control", "no-store, private")
        return response


class RecordsAddress:
    """Middleware that attaches the client's address to the activity events of a request."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        with coming_from(request.META.get("REMOTE_ADDR", "")):
            return self._get_response(request)
