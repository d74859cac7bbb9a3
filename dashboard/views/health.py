"""Liveness, readiness, status and metrics endpoints for probes and monitors."""

from __future__ import annotations

import hmac

from django.conf import settings
from django.contrib.auth.models import User
from django.db import DatabaseError, connection
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from dashboard.events import hub
from dashboard.status import instance_status


@never_cache
@require_safe
def health(_: HttpRequest) -> HttpResponse:
    """Return 200 without checking any dependency (liveness probe)."""
    return JsonResponse({"status": "ok"})


@never_cache
@require_safe
def ready(_: HttpRequest) -> HttpResponse:
    """Return 200 if the metadata database responds, otherwise 503 with the reason."""
    try:
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1")
    except DatabaseError as error:
        # Use only the first line, because libpq's hints may reveal details of the host.
        reason = (str(error).splitlines() or ["no reason given"])[0]
        body = {"status": "down", "reason": f"pgbr's database does not answer: {reason}"}
        return JsonResponse(body, status=503)
    return JsonResponse({"status": "ok"})


@never_cache
@require_safe
def metrics(request: HttpRequest) -> HttpResponse:
    """Return Prometheus metrics to a superuser or a client with METRICS_TOKEN as a bearer token."""
    # Imported late, so only scraped processes load prometheus_client.
    from dashboard.metrics import exposition

    if _has_token(request) or (request.user.is_active and request.user.is_superuser):
        return HttpResponse(exposition.render_metrics(), content_type=exposition.CONTENT_TYPE)
    return _unauthorized()


@never_cache
@require_safe
def status(request: HttpRequest) -> HttpResponse:
    """Return the status of workers, storages and schedules.

    Requires a login or METRICS_TOKEN as a bearer token. Returns 503 if a queue has no worker or the default
    storage failed its test. Monitors and superusers also get the number of event streams open in this
    process.
    """
    if _has_token(request):
        found = instance_status(None) | _stream_stats()
    elif isinstance(request.user, User) and request.user.is_active:
        found = instance_status(request.user) | (_stream_stats() if request.user.is_superuser else {})
    else:
        return _unauthorized()
    return JsonResponse(found, status=503 if found["problems"] else 200)


def _unauthorized() -> HttpResponse:
    body = {"error": "Log in, or send METRICS_TOKEN: `Authorization: Bearer …`."}
    return JsonResponse(body, status=401, headers={"WWW-Authenticate": "Bearer"})


def _stream_stats() -> dict[str, dict[str, int]]:
    running = hub.get_hub()
    return {"live": {"streams": running.streams if running else 0, "most": settings.SSE_MAX_CLIENTS}}


def _has_token(request: HttpRequest) -> bool:
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    expected = settings.METRICS_TOKEN
    if not expected or scheme.lower() != "bearer":
        return False
    return hmac.compare_digest(token.strip().encode(), expected.encode())
