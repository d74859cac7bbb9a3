"""The activity (audit) log, written by every operation that changes or deletes something."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from ipaddress import ip_address
from typing import Any

from django.contrib.auth.models import User
from django.db import models

from jobs.access.destructive import report_entry
from jobs.access.roles import person_of
from jobs.kinds import PREVIEWS, REPAIRS, ROW_HISTORY
from jobs.models import ActivityEvent, BackupJob, MigrationJob, QueuedJob, RestoreJob
from pgbr.util.threads import set_during

MAX_VALUE_LENGTH = 200  # Characters kept of a field's old and new values.
MAX_NAME_LENGTH = 300
JOB_KIND_KEY = "job_kind"  # The key in `detail` that tells a repair from a restore, whose table it shares.
# Stored `object_type` values that differ from the model's verbose name, by that name.
STORED_TYPES = {"notification channel": "notification target"}

# The IP address of the current request's client, or None in a command or a worker.
_address: ContextVar[str | None] = ContextVar("address", default=None)
# The name of the API token that the current request uses, if any.
_token_name: ContextVar[str] = ContextVar("token_name", default="")


def client_address(address: str) -> AbstractContextManager[None]:
    """Attribute the events recorded in the block to a client address.

    A value that is not an IP address, such as a Unix socket, is recorded as no address.
    """
    try:
        found = str(ip_address(address))
    except ValueError:
        found = None
    return set_during(_address, found)


def using_token(name: str) -> AbstractContextManager[None]:
    """Attribute the events recorded in the block to an API token."""
    return set_during(_token_name, name)


def record_action(
    by: User, action: str, subject: models.Model, *, effects: Sequence[str] = (), **detail: Any
) -> None:
    """Record a user's action on an object in the audit log.

    `detail` is JSON that is shown to users and must contain no secrets. See `record_event` for
    `effects`.
    """
    kind, name = object_type_of(subject), display_name(subject)
    owner_id = subject.pk if isinstance(subject, User) else getattr(subject, "user_id", None)
    if isinstance(subject, RestoreJob) and subject.kind in (*REPAIRS, *PREVIEWS, ROW_HISTORY):
        detail[JOB_KIND_KEY] = subject.kind.label
    record_event(
        action, kind, name, by=by, object_id=str(subject.pk), owner_id=owner_id, subject=subject,
        effects=effects, **detail,
    )  # fmt: skip


def record_event(
    action: str,
    kind: str,
    name: str,
    *,
    by: User | None,
    object_id: str = "",
    owner_id: int | None = None,
    subject: models.Model | None = None,
    effects: Sequence[str] = (),
    **detail: Any,
) -> None:
    """Write an audit log entry.

    Call this directly for an event that concerns no single object, or that no logged-in user caused. An
    action in a team is attributed to the member, and belongs to the team.

    A destructive action by a user is also notified. `effects` describes what made an edit destructive, in
    phrases that follow a username. Call this before deleting the channels that should be notified.
    """
    person = None if by is None else person_of(by)
    entry = ActivityEvent.objects.create(
        user=person,
        owner_id=owner_id if owner_id is not None or by is None else by.pk,
        username=person.get_username() if person is not None else "",
        action=action,
        object_type=kind,
        object_id=object_id,
        object_name=name[:MAX_NAME_LENGTH],
        detail=detail,
        address=_address.get(),
        token_name=_token_name.get(),
    )
    if by is not None:
        report_entry(entry, by, owner_id, subject, effects)


def diff_fields(old: Mapping[str, Any], new: Mapping[str, Any], *, shown: Collection[str]) -> dict[str, Any]:
    """Compare old and new field values, and return the changes as an audit log entry's `detail`.

    It names all changed fields, but gives values only for those in `shown`, which must not include secret
    fields.
    """
    names = sorted(name for name in new if old.get(name) != new[name])
    return describe_changes(names, old, new, shown=shown)


def describe_changes(
    names: Collection[str], old: Mapping[str, Any], new: Mapping[str, Any], *, shown: Collection[str]
) -> dict[str, Any]:
    """Return an audit log entry's `detail` for fields that are already known to have changed.

    It lists their names, and the old and new values of those in `shown`.
    """
    values = {name: [_loggable(old.get(name)), _loggable(new.get(name))] for name in names if name in shown}
    return {"changed": list(names)} | ({"values": values} if values else {})


def display_name(subject: models.Model) -> str:
    """Return an object's display name. A job is named after its database, not its id."""
    if isinstance(subject, BackupJob | RestoreJob):
        return subject.database_name
    if isinstance(subject, MigrationJob):
        return migration_name(subject.source_database_name, subject.target_database_name)
    if isinstance(subject, QueuedJob):
        return payload_name(subject.queue, subject.payload)
    return str(subject)


def object_type_of(model: models.Model | type[models.Model]) -> str:
    """Return the `object_type` that audit log entries store for a model."""
    name = str(model._meta.verbose_name)
    return STORED_TYPES.get(name, name)


def payload_name(queue: str, payload: Any) -> str:
    """Return the display name of a queued job from its payload, which may be malformed."""
    found = payload if isinstance(payload, dict) else {}
    if queue == "migration":
        return migration_name(found.get("source_database_name"), found.get("target_database_name"))
    return str(found.get("database_name") or "")


def migration_name(source: object, target: object) -> str:
    return f"{source or 'a URL'} → {target or 'a URL'}"


def _loggable(value: Any) -> Any:
    if value is None or isinstance(value, bool | int | float):
        return value
    text = ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    return text if len(text) <= MAX_VALUE_LENGTH else f"{text[:MAX_VALUE_LENGTH]}…"
