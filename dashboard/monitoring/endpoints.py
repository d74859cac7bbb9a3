"""Liveness, readiness, status and metrics endpoints for probes and monitors."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.db import DatabaseError, connection
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from dashboard.accounts.bearer import has_metrics_token
from dashboard.events import hub
from dashboard.health import problem_kinds
from dashboard.health.detectors.lost import loss_problems
from dashboard.health.pitr_problems import servers_with_problems
from dashboard.health.problems import (
    Scope,
    is_usable,
    roles_without_worker,
    visible_storages,
    workers_per_queue,
)
from dashboard.health.schedule_problems import destination_problems, schedule_problems
from jobs.access.roles import is_database_limited, sees_all_users, token_of
from jobs.catalog.storages import optional_default_storage
from jobs.models import Storage
from jobs.models.base import Queue
from pgbr.invocation import command
from schedules.models import Schedule

MAX_SENTENCES = 50  # The limit on sentences in "attention".
PROBLEM_KEYS = {
    problem_kinds.SCHEDULE_BROKEN: "broken",
    problem_kinds.SCHEDULE_OVERDUE: "overdue",
    problem_kinds.SCHEDULE_FAILING: "failing",
    problem_kinds.SCHEDULE_DRILL_FAILED: "drill_failed",
}
LOSS_SENTENCES = {
    problem_kinds.HOST_UNSEEN: "The host of the storage {name!r} has been unseen for a day.",
    problem_kinds.NO_SURVIVOR: "The database {name!r} has no surviving backup.",
}


def instance_status(user: User | None) -> dict[str, Any]:
    """Return the state of workers, storages and schedules as the dict that /api/status serves.

    It covers what `user` can see, or everything for a monitoring token (None). `problems` lists sentences
    about the instance and is empty when it is working. `schedules` counts the schedules with problems and
    `attention` describes them, missing storages, unseen hosts, databases without a surviving backup and
    the serious problems of point-in-time recovery.
    """
    scope, default = Scope(user), optional_default_storage()
    storages = [_storage_status(row, default) for row in visible_storages(user).order_by("name")]
    problems = _instance_problems(scope, storages)
    schedules = _schedule_status(scope)
    schedules["attention"] += _loss_sentences(scope)
    destinations = [f"{one.title}. {one.advice}" for one in destination_problems(scope)]
    schedules["attention"] += destinations[:MAX_SENTENCES]
    if user is None or _sees_everything(user):
        schedules["attention"] += _pitr_sentences()
    if problems:
        state = "down"
    elif schedules["attention"]:
        state = "attention"
    else:
        state = "ok"
    return {
        "status": state,
        "problems": problems,
        "queues": workers_per_queue(scope.workers),
        "storages": storages,
        **schedules,
    }


def _instance_problems(scope: Scope, storages: list[dict[str, Any]]) -> list[str]:
    """Return a sentence for each queue without a worker, and for a default storage that failed its test."""
    problems: list[str] = []
    for queue in roles_without_worker(scope.workers, Queue.values):
        problems.append(f"No worker is running for {queue} jobs. Start one with `{command('runworker')}`.")
    for storage in storages:
        if storage["default"] and storage["usable"] is False:
            problems.append(
                f"The default storage {storage['name']!r} failed its last test. See /admin/jobs/storage/."
            )
    return problems


def _storage_status(storage: Storage, default: Storage | None) -> dict[str, Any]:
    """Return a storage's name, kind, default flag and last test result as a dict.

    `usable` is None if it has never been tested.
    """
    usable = is_usable(storage)
    return {
        "name": storage.name,
        "kind": storage.kind,
        "default": storage == default,
        "usable": usable,
        "lost": storage.lost_at is not None,
        "tested_at": None if usable is None else storage.tested_at,
    }


def _loss_sentences(scope: Scope) -> list[str]:
    return [one.fill(LOSS_SENTENCES[one.kind]) for one in loss_problems(scope)][:MAX_SENTENCES]


def _pitr_sentences() -> list[str]:
    """Name the servers' problems, except warnings. Like the metrics, this leaves out their details."""
    advice = f"Run `{command('pitr status')}` for the cause and the fix."
    sentences = []
    for problems in servers_with_problems(Scope()).values():
        sentences += [f"{one.title}. {advice}" for one in problems if not one.is_warning]
    return sentences[:MAX_SENTENCES]


def _schedule_status(scope: Scope) -> dict[str, Any]:
    items = [item for item in schedule_problems(scope) if item.kind in PROBLEM_KEYS]
    counts = {key: sum(item.kind is kind for item in items) for kind, key in PROBLEM_KEYS.items()}
    sentences = [f"The schedule {one.name} {one.kind.one} ({one.detail})." for one in items[:MAX_SENTENCES]]
    total = scope.visible(Schedule.objects.all()).count()
    return {"schedules": {"total": total, **counts}, "attention": sentences}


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
        body = {"status": "down", "reason": f"The metadata database is unreachable: {reason}"}
        return JsonResponse(body, status=503)
    return JsonResponse({"status": "ok"})


@never_cache
@require_safe
def metrics(request: HttpRequest) -> HttpResponse:
    """Return Prometheus metrics to a superuser, to their API token, or for METRICS_TOKEN."""
    # Imported late, so only scraped processes load prometheus_client.
    from prometheus_client import CONTENT_TYPE_LATEST

    from dashboard.monitoring.metrics import render_metrics

    user = request.user
    if has_metrics_token(request) or (isinstance(user, User) and _sees_everything(user)):
        return HttpResponse(render_metrics(), content_type=CONTENT_TYPE_LATEST)
    if token_of(user) is not None:
        message = (
            "Metrics cover all users, so they require a pgbr superuser's token without a database limit."
        )
        return JsonResponse({"error": message}, status=403)
    return _unauthorized()


@never_cache
@require_safe
def status(request: HttpRequest) -> HttpResponse:
    """Return the status of workers, storages and schedules.

    Requires a login, an API token or METRICS_TOKEN. Returns 503 if a queue has no worker or the default
    storage failed its test. Monitors and superusers also get the number of event streams open in this
    process.
    """
    if has_metrics_token(request):
        found = instance_status(None) | _stream_stats()
    elif isinstance(request.user, User) and request.user.is_active:
        found = instance_status(request.user) | (_stream_stats() if _sees_everything(request.user) else {})
    else:
        return _unauthorized()
    return JsonResponse(found, status=503 if found["problems"] else 200)


def _sees_everything(user: User) -> bool:
    return user.is_active and sees_all_users(user) and not is_database_limited(user)


def _unauthorized() -> HttpResponse:
    body = {"error": "Log in, or send METRICS_TOKEN in the header `Authorization: Bearer <token>`."}
    return JsonResponse(body, status=401, headers={"WWW-Authenticate": "Bearer"})


def _stream_stats() -> dict[str, dict[str, int]]:
    running = hub.get_hub()
    return {"live": {"streams": running.streams if running else 0, "most": settings.SSE_MAX_CLIENTS}}
