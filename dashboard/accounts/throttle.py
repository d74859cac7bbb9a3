"""Throttling of failed logins. Lockouts are recorded in the activity log.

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
from axes.helpers import get_client_username
from axes.models import AccessAttempt, AccessLog
from django.conf import settings
from django.db.models import Max, QuerySet, Sum
from django.db.models.functions import Now
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.utils.crypto import salted_hmac

from jobs.access.audit import record_event
from jobs.access.roles import people
from jobs.models import ActivityEvent

# The number of failures that triggers each lockout.
MAX_ACCOUNT_ADDRESS_FAILURES, MAX_ADDRESS_FAILURES, MAX_ACCOUNT_FAILURES = settings.AXES_FAILURE_LIMIT, 50, 50
KNOWN_ADDRESS_DAYS = 90  # How long an address stays known after the account logged in from it.
IPV6_PREFIX_BITS = 64

LOCKOUT_ACTION = "lock out"
# The typed name is not logged: it may be a password in the wrong field.
UNKNOWN_ACCOUNT = "an unknown account"


class ThrottleHandler(AxesDatabaseHandler):
    def get_failures(self, request: HttpRequest, credentials: Mapping[str, Any] | None = None) -> int:
        """Return the number of recent failed logins that django-axes uses to decide on a lockout.

        The applicable limit that is closest to a lockout counts, scaled to AXES_FAILURE_LIMIT.
        """
        scale = MAX_ACCOUNT_ADDRESS_FAILURES
        return max(count * scale // limit for count, _, limit in _failures_by_limit(request, credentials))


def client_address(request: HttpRequest) -> str | None:
    """Return the client's address, or its /64 network for IPv6, or None if there is no address.

    `dashboard.middleware.ClientAddressMiddleware` has already resolved any proxies.
    """
    try:
        found = ip_address(str(request.META.get("REMOTE_ADDR", "")))
    except ValueError:
        return None
    if isinstance(found, IPv6Address):
        return str(ip_network((found, IPV6_PREFIX_BITS), strict=False).network_address)
    return str(found)


def username_to_record(request: HttpRequest, credentials: Mapping[str, Any] | None) -> str | None:
    """Return the username to store for a login attempt, hashed if no such account exists."""
    given = (credentials or request.POST).get("username")
    if not given:
        return None
    name = str(given).replace("\0", "")
    if people().filter(username=name).exists():
        return name
    return f"unknown {salted_hmac('unknown account', name, algorithm='sha256').hexdigest()[:24]}"


def lockout_response(request: HttpRequest, _: Any = None, credentials: Any = None) -> HttpResponse:
    """Return the 429 page that says how long logins are locked, whether or not the account exists."""
    seconds = _lockout_seconds(request, credentials)
    minutes = max(1, math.ceil(seconds / 60))
    context = {"minutes": minutes, "ends": timezone.localtime(timezone.now() + timedelta(minutes=minutes))}
    response = render(request, "users/locked_out.html", context, status=429)
    response.headers["Retry-After"] = str(minutes * 60)
    return response


def _lockout_seconds(request: HttpRequest, credentials: Any) -> float:
    """Return the number of seconds until the client's login lockout ends."""
    failures = _failures_by_limit(request, credentials)
    latest = [when for count, when, limit in failures if when and count >= limit]
    if not latest:
        return 60.0
    ends = max(latest) + timedelta(hours=settings.AXES_COOLOFF_TIME)
    return (ends - timezone.now()).total_seconds()


def _failures_by_limit(request: HttpRequest, credentials: Any) -> list[tuple[int, datetime | None, int]]:
    """Return (failed logins, time of the latest, maximum) for each login limit that applies."""
    AxesProxyHandler.update_request(request)  # type: ignore[no-untyped-call]
    address, name = client_address(request), get_client_username(request, credentials)
    recent = AccessAttempt.objects.filter(attempt_time__gte=get_cool_off_threshold(request))
    rows = [(recent.filter(username=name, ip_address=address), MAX_ACCOUNT_ADDRESS_FAILURES)]
    rows.append((recent.filter(ip_address=address), MAX_ADDRESS_FAILURES))
    if not _is_known_address(name, address):
        rows.append((recent.filter(username=name), MAX_ACCOUNT_FAILURES))
    return [(*_sum_failures(attempts), limit) for attempts, limit in rows]


def _sum_failures(attempts: QuerySet[Any]) -> tuple[int, datetime | None]:
    found = attempts.aggregate(count=Sum("failures_since_start"), latest=Max("attempt_time"))
    return found["count"] or 0, found["latest"]


def _is_known_address(name: str | None, address: str | None) -> bool:
    since = timezone.now() - timedelta(days=KNOWN_ADDRESS_DAYS)
    logins = AccessLog.objects.filter(username=name, ip_address=address, attempt_time__gte=since)
    return bool(name) and logins.exists()


def record_lockout(username: str = "", **_: Any) -> None:
    """Record a login lockout in the activity log, only once however many further attempts follow."""
    user = people().filter(username=username).first()
    object_id = str(user.pk) if user else ""
    since = Now() - timedelta(hours=settings.AXES_COOLOFF_TIME)
    lockouts = ActivityEvent.objects.filter(object_type="user", object_id=object_id, action=LOCKOUT_ACTION)
    if not lockouts.filter(at__gte=since).exists():
        name, owner_id = (username, user.pk) if user else (UNKNOWN_ACCOUNT, None)
        record_event(LOCKOUT_ACTION, "user", name, by=None, object_id=object_id, owner_id=owner_id)
