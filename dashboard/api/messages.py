"""Messages for API clients, which name fields instead of flags and requests instead of commands."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import wraps
from typing import Any
from urllib.parse import quote

from django.http import HttpResponseBase, JsonResponse

from dashboard.api_errors import API_PREFIX
from dashboard.resources.field_names import as_fields
from pgbr.util.private_text import hide
from pgbr.util.references import Reference, render

# The keys whose values are messages, at any depth of a response.
MESSAGE_KEYS = frozenset({"error", "message", "warnings", "title", "detail", "remedy"})
# The request that replaces a command with exactly these options: "METHOD path field...". `{}` stands for the
# command's argument. `undo_restore` is absent, because it is recommended when the request takes too long.
REQUESTS = {
    "add_database": "POST databases",
    "add_schedule": "POST schedules",
    "cancel_job": "POST jobs/{}/cancel",
    "declare_lost --host": "POST storages/{}/declare-lost host",
    "declare_lost --undo": "POST storages/{}/undo-lost",
    "disable_pitr": "POST pitr/servers/{}/disable",
    "disable_pitr --slot-dropped": "POST pitr/servers/{}/disable slot_dropped",
    "drill": "POST backups/{}/drills",
    "drill_pitr": "POST pitr/servers/{}/drills",
    "edit_database --sslmode": "PATCH databases/{} sslmode",
    "edit_schedule --accept": "PATCH schedules/{} accept",
    "edit_schedule --refresh": "PATCH schedules/{} confirm_refresh",
    "edit_schedule --rerun-failed": "PATCH schedules/{} rerun_failed",
    "enable_pitr": "POST pitr/servers",
    "enable_pitr --no-enable --recovery-setting": "PATCH pitr/servers/{} recovery_settings",
    "enable_pitr --no-incrementals": "PATCH pitr/servers/{} incremental_cron",
    "enable_pitr --recovery-setting": "POST pitr/servers recovery_settings",
    "enable_pitr --storage": "POST pitr/servers storage",
    "encrypt_storage --disable": "PATCH storages/{} encrypt_to",
    "encrypt_storage --key-file": "PATCH storages/{} encrypt_to",
    "enqueue_base_backup": "POST pitr/servers/{}/base-backups",
    "enqueue_recovery": "POST recoveries",
    "enqueue_repair": "POST repairs",
    "enqueue_repair --at": "POST repairs at",
    "list_jobs": "GET jobs",
    "list_preview_rows": "POST repairs/{}/rows",
    "list_recovery_points": "GET pitr/servers/{}/points",
    "list_transactions": "GET pitr/servers/{}/transactions",
    "pitr_status": "GET pitr/servers",
    "resume_incrementals": "POST pitr/servers/{}/resume-incrementals",
    "row_history": "POST row-histories",
    "row_history --table": "POST row-histories table",
    "run_schedule": "POST schedules/{}/run",
    "undo_restore --drop": "POST jobs/{}/drop-previous",
    "wait_job": "GET repairs/{}/samples",  # Services recommend it only for viewing a repair's rows.
}


def in_api_terms(message: str) -> str:
    """Render a message's options as fields, and its commands as requests if the API has them."""
    return render(hide(message), lambda reference: _as_request(reference) or as_fields(reference))


def with_api_messages(run: Callable[..., HttpResponseBase]) -> Callable[..., HttpResponseBase]:
    """Decorate an operation, so that every message in its response is rendered, whether new or stored."""

    @wraps(run)
    def view(*arguments: Any, **path: Any) -> HttpResponseBase:
        response = run(*arguments, **path)
        if isinstance(response, JsonResponse):
            response.content = json.dumps(_rendered(json.loads(response.content)))
        return response

    return view


def _rendered(value: Any, key: str = "") -> Any:
    if isinstance(value, dict):
        return {name: _rendered(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [_rendered(item, key) for item in value]
    return in_api_terms(value) if key in MESSAGE_KEYS and isinstance(value, str) else value


def _as_request(reference: Reference) -> str | None:
    key = " ".join([*reference.words[:1], *(f"--{option.name}" for option in reference.options)])
    if key not in REQUESTS:
        return None
    method, path, *fields = REQUESTS[key].split()
    name = quote(reference.words[1], safe="") if reference.words[1:] else "NAME"
    return " with ".join([f"`{method} {API_PREFIX}{path.format(name)}`", *(f"`{field}`" for field in fields)])
