"""Throttling of failed logins.

Three limits apply, each over 15 minutes (AXES_COOLOFF_TIME):

- One account from one address: typing mistakes, or the simplest attack.
- One address for any accounts: someone trying one password on many accounts.
- One account from any addresses: a botnet. Addresses from which the account has logged in before are exempt,
  or an attacker could lock its owner out indefinitely.

Attempts during a lockout are not counted, so it ends automatically. An IPv6 address counts as its /64
network, which is what one customer is assigned. An unknown username is stored as a hash, because it may be a
password typed into the wrong field.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import datetime, timedelta
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Any

from axes.attempts import get_cool_off_threshold
from axes.handlers.database import AxesDatabaseHandler
from axes.handlers.proxy import AxesProxyHandler
from axes.helpers import get_client_username, get_cool_off
from axes.models import AccessAttempt, AccessLog
from django.conf import settings
from django.contrib.auth.models import User
from django.db.models import Max, QuerySet, Sum
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.utils.crypto import salted_hmac

# The number of failures that triggers each lockout.
ACCOUNT_AND_ADDRESS, ADDRESS, ACCOUNT = settings.AXES_FAILURE_LIMIT, 50, 50
KNOWN_DAYS = 90  # How long an address stays known after the account logged in from it.
NETWORK_BITS = 64


class Handler(AxesDatabaseHandler):  # type: ignore[misc]  # axes has no types
    def get_failures(self, request: HttpRequest, credentials: Mapping[str, Any] | None = None) -> int:
        """Return the failure count of the limit closest to a lockout, scaled to AXES_FAILURE_LIMIT."""
        scale = ACCOUNT_AND_ADDRESS
        return max(count * scale // limit for count, _, limit in _counted(request, credentials))


def client_address(request: HttpRequest) -> str | None:
    """Return the client's address, or its /64 network for IPv6, or None if there is no address.

    `dashboard.middleware.ClientAddress` has already resolved any proxies.
    """
    try:
        found = ip_address(str(request.META.get("REMOTE_ADDR", "")))
    except ValueError:
        return None
    if isinstance(found, IPv6Address):
        return str(ip_network((found, NETWORK_BITS), strict=False).network_address)
    return str(found)


def name_to_keep(request: HttpRequest, credentials: Mapping[str, Any] | None) -> str | None:
    """Return the username to record: the name itself if the account exists, otherwise its hash."""
    given = (credentials or request.POST).get("username")
    if not given:
        return None
    name = str(given).replace("\0", "")
    if User.objects.filter(username=name).exists():
        return name
    return f"unknown {salted_hmac('unknown account', name, algorithm='sha256').hexdigest()[:24]}"


def locked_out(request: HttpRequest, _: Any = None, credentials: Any = None) -> HttpResponse:
    """Return a 429 response with the lockout's duration, whether or not the account exists."""
    seconds = _lasts(request, credentials)
    minutes = max(1, math.ceil(seconds / 60))
    context = {"minutes": minutes, "ends": timezone.localtime(timezone.now() + timedelta(minutes=minutes))}
    response = render(request, "people/locked_out.html", context, status=429)
    response.headers["Retry-After"] = str(minutes * 60)
    return response


def _lasts(request: HttpRequest, credentials: Any) -> float:
    """Return the number of seconds until the lockout ends."""
    latest = [when for count, when, limit in _counted(request, credentials) if when and count >= limit]
    if not latest:
        return 60.0
    ends: datetime = max(latest) + get_cool_off(request)
    return (ends - timezone.now()).total_seconds()


def _counted(request: HttpRequest, credentials: Any) -> list[tuple[int, datetime | None, int]]:
    """Return (failures, time of the latest failure, maximum) for each limit that applies."""
    AxesProxyHandler.update_request(request)
    address, name = client_address(request), get_client_username(request, credentials)
    recent = AccessAttempt.objects.filter(attempt_time__gte=get_cool_off_threshold(request))
    rows = [(recent.filter(username=name, ip_address=address), ACCOUNT_AND_ADDRESS)]
    rows.append((recent.filter(ip_address=address), ADDRESS))
    if not _is_known(name, address):
        rows.append((recent.filter(username=name), ACCOUNT))
    return [(*_sum(attempts), limit) for attempts, limit in rows]


def _sum(attempts: QuerySet[Any]) -> tuple[int, datetime | None]:
    found = attempts.aggregate(count=Sum("failures_since_start"), latest=Max("attempt_time"))
    return found["count"] or 0, found["latest"]


def _is_known(name: str | None, address: str | None) -> bool:
    since = timezone.now() - timedelta(days=KNOWN_DAYS)
    logins = AccessLog.objects.filter(username=name, ip_address=address, attempt_time__gte=since)
    return bool(name) and logins.exists()
