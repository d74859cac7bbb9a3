"""Every URL of the site, filled in with the ids of one account's objects.

The tests fail if a new URL has an id parameter that this module does not know.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.urls import URLPattern, URLResolver, get_resolver, reverse
from django.utils import timezone

from jobs.models import ActivityEvent, ApiToken, PitrServer, WorkerProcess
from jobs.models.team import Team
from tests.abuse.role_requests import OwnedObjects

UNUSED_UUID = UUID("00000000-0000-4000-8000-000000000000")
UNUSED_NUMBER = 999_999_999
MODEL = re.compile(r"^admin:[a-z]+_([a-z]+)_")


@dataclass(frozen=True)
class Address:
    """A URL with the id of an existing object (`theirs`) and with an unused id (`nobodys`).

    The two are equal if the URL contains no id.
    """

    name: str
    theirs: str
    nobodys: str

    @property
    def names_something(self) -> bool:
        return self.theirs != self.nobodys


def patterns() -> Iterator[tuple[str, URLPattern]]:
    """Yield (name, pattern) for every named URL, which excludes the admin's redirects.

    The HTTP API is also excluded. It ignores sessions, and tests/dashboard/api requests its URLs with tokens.
    """

    def walk(found: list[URLPattern | URLResolver], namespace: str) -> Iterator[tuple[str, URLPattern]]:
        for each in found:
            if isinstance(each, URLResolver) and each.namespace == "api":
                continue
            if isinstance(each, URLResolver):
                yield from walk(each.url_patterns, f"{each.namespace}:" if each.namespace else namespace)
            elif each.name:
                yield f"{namespace}{each.name}", each

    return walk(get_resolver().url_patterns, "")


def addresses(house: OwnedObjects) -> list[Address]:
    """Return every URL once for each of the account's objects that it applies to."""
    found, known = [], ids_of(house)
    for name, pattern in patterns():
        keys = set(pattern.pattern.converters) or set(pattern.pattern.regex.groupindex)
        for theirs, nobodys in arguments(house, known, name, keys):
            one, other = reverse(name, kwargs=theirs), reverse(name, kwargs=nobodys)
            found.append(Address(name, one, other))
    return found


def arguments(
    house: OwnedObjects, known: dict[str, tuple[list[Any], Any]], name: str, keys: set[str]
) -> list[tuple[dict[str, Any], dict[str, Any]]]:
    """Return pairs of URL arguments: one for an existing object and one for a missing object.

    `known` is the result of `ids_of`. Raise `KeyError` for an unknown model or parameter.
    """
    if not keys:
        return [({}, {})]
    if keys == {"app_label"}:
        return [({"app_label": "jobs"},) * 2]
    if keys == {"uidb64", "token"}:
        return [({"uidb64": "MQ", "token": "x-y"},) * 2]
    if name == "manual":
        return [({"name": "tutorial.md"},) * 2]  # It has no images and no links to other sites.
    if name == "job":
        return [
            ({"queue": queue, "job_id": job}, {"queue": queue, "job_id": UNUSED_UUID})
            for queue, job in jobs_of(house)
        ]
    (key,) = keys - {"day"}
    day = {"day": "2026-01-02"} if "day" in keys else {}
    match = MODEL.match(name)
    ids, nobody = known[match[1] if match else key]
    return [({key: each} | day, {key: nobody} | day) for each in ids]


def jobs_of(house: OwnedObjects) -> list[tuple[str, UUID]]:
    return [
        ("backup", house.ada.waiting.pk), ("backup", house.ada.backup.pk), ("restore", house.restore.pk),
        ("migration", house.migration.pk),
    ]  # fmt: skip


def ids_of(house: OwnedObjects) -> dict[str, tuple[list[Any], Any]]:
    """Map each model or URL parameter name to the account's ids and one unused id."""
    ada = house.ada
    database, backup = ([ada.database.pk], UNUSED_UUID), ([ada.backup.pk, ada.waiting.pk], UNUSED_UUID)
    upload = ([house.upload.pk], UNUSED_UUID)
    return {
        "database": database,
        "database_id": database,
        "backupjob": backup,
        "backup_id": ([ada.backup.pk], UNUSED_UUID),
        "restorejob": ([house.restore.pk], UNUSED_UUID),
        "job_id": ([house.restore.pk], UNUSED_UUID),
        "migrationjob": ([house.migration.pk], UNUSED_UUID),
        "queuedjob": ([ada.waiting.pk], UNUSED_UUID),
        "upload": upload,
        "upload_id": upload,
        "token_id": ([_token(house).pk], UNUSED_UUID),
        "team_id": ([_team(house).pk], UNUSED_UUID),
        "server_id": ([_server(house).pk], UNUSED_UUID),
        "storage": ([ada.storage.pk], UNUSED_UUID),
        "notificationtarget": ([house.target.pk], UNUSED_UUID),
        "schedule": ([house.schedule.pk], UNUSED_UUID),
        "workerprocess": ([_worker().pk], "nobody"),
        "activityevent": ([_event(house).pk], UNUSED_NUMBER),
        "user": ([ada.user.pk], UNUSED_NUMBER),
    }


def _worker() -> WorkerProcess:
    """Return a worker that stays alive, because pages would change if it went silent during a long test."""
    values = {"host": "host", "pid": 1, "role": "backup", "concurrency": 1}
    values["heartbeat_at"] = timezone.now() + timedelta(hours=1)
    return WorkerProcess.objects.get_or_create(name="host:1:abc", defaults=values)[0]


def _server(house: OwnedObjects) -> PitrServer:
    ada = house.ada
    values = {"user": ada.user, "storage": ada.storage, "folder": "pitr/x/", "slot_name": "pgbr_x"}
    return PitrServer.objects.get_or_create(name=ada.database.name, database=ada.database, defaults=values)[0]


def _team(house: OwnedObjects) -> Team:
    """Return a team without members, so that the account's own pages stay as they are."""
    name = f"team {house.ada.user.pk}"
    account = User.objects.get_or_create(username=f"team:{name}")[0]
    return Team.objects.get_or_create(account=account, name=name)[0]


def _token(house: OwnedObjects) -> ApiToken:
    user = house.ada.user
    return ApiToken.objects.get_or_create(user=user, name="deploy", role="viewer", sha256=f"{user.pk:064}")[0]


def _event(house: OwnedObjects) -> ActivityEvent:
    return ActivityEvent.objects.get_or_create(
        user=house.ada.user, owner=house.ada.user, action="pin", object_type="backup", object_name="a secret"
    )[0]
