"""A problem, and the scope in which detectors look for them, with its workers and storages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import Any, cast
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import BooleanField, Exists, ExpressionWrapper, Model, OuterRef, Q, QuerySet

from dashboard.health.problem_kinds import ProblemKind, Severity
from jobs.access.roles import is_backup_only, is_database_limited, sees_all_users, visible_or_all
from jobs.catalog.storages import usable_storages
from jobs.models import Storage, WorkerProcess
from jobs.models.base import Queue
from jobs.models.notification import EventKind
from jobs.notifications.message import Message
from jobs.notifications.problems import Alert
from jobs.worker.registry import has_recent_heartbeat

REQUIRED_OPERATIONS = ("put", "get")  # Credentials may deliberately lack the others.


@dataclass(frozen=True)
class Problem:
    """One current problem of the object `name`, which the page at `url` shows.

    - `detail`: what is known about it.
    - `remedy`, `doctor_advice`: advice in place of its kind's, everywhere or only in doctor.
    - `key`: identifies its alert within its kind. Without one, it is not notified.
    - `facts`: the fields of its notification's `Message`. `event` overrides the event of its kind.
    - `user_id`, `about`, `covers`, `checked_at`: as in `Alert`.
    - `label`, `owner`: the Overview's name for the object, and for its owner unless that is the viewer.
    - `fix_url`, `post_url`: the page that fixes it if that is another one, and a one-click fix.
    """

    kind: ProblemKind
    name: str
    url: str
    detail: str = ""
    since: datetime | None = None
    remedy: str = ""
    doctor_advice: str = ""
    key: str | None = None
    facts: Mapping[str, Any] = field(default_factory=dict)
    event: EventKind | None = None
    user_id: int | None = None
    about: tuple[UUID, ...] = ()
    covers: tuple[str, ...] = ()
    checked_at: datetime | None = None
    label: str = ""
    owner: str = ""
    fix_url: str = ""
    post_url: str = ""

    @property
    def advice(self) -> str:
        return self.remedy or self.kind.remedy

    @property
    def is_warning(self) -> bool:
        return self.kind.level is Severity.WARN

    @property
    def title(self) -> str:
        return f"{self.fill('{noun}')} {self.kind.one}".strip()

    def fill(self, template: str) -> str:
        """Fill in one of the templates of its kind."""
        return template.replace("{noun}", self.kind.noun).format(name=self.name, **self.facts)

    def as_alert(self) -> Alert | None:
        if (notice := self.kind.notice) is None or self.key is None:
            return None
        title = self.fill(notice.title) or self.title
        message = Message(title, f"{self.detail}\n{self.advice}".strip(), self.url, **self.facts)
        return Alert(
            f"{notice.prefix} {self.key}".strip(), self.event or notice.event, message,
            self.fill(notice.resolved), self.user_id, self.about, self.covers, self.checked_at,
            notice.reminds,
        )  # fmt: skip


class Scope:
    """The objects that `viewer` can see, or all objects for None. Shared data is queried only once."""

    def __init__(self, viewer: User | None = None) -> None:
        self.viewer = viewer
        self.is_superuser = viewer is None or viewer.is_superuser
        self._loaded: dict[object, object] = {}

    def visible[Row: Model](self, rows: QuerySet[Row]) -> QuerySet[Row]:
        return visible_or_all(self.viewer, rows)

    def load[Result](self, query: Callable[[Scope], Result]) -> Result:
        """Return the result of `query`, which runs only the first time."""
        if query not in self._loaded:
            self._loaded[query] = query(self)
        return cast(Result, self._loaded[query])

    @cached_property
    def workers(self) -> list[WorkerState]:
        return worker_states()

    @cached_property
    def all_storages(self) -> dict[Storage, bool]:
        """Every storage, and whether the viewer can see it."""
        is_visible = Exists(visible_storages(self.viewer).filter(pk=OuterRef("pk")))
        rows = Storage.objects.select_related("user").annotate(is_visible=is_visible)
        return {row: row.is_visible for row in rows.order_by("name", "user_id")}

    @property
    def storages(self) -> list[Storage]:
        """The visible storages that are neither declared lost nor awaiting deletion."""
        return [row for row, seen in self.all_storages.items() if seen and not (row.lost_at or row.wiped_at)]


def admin_path(model: str, pk: object) -> str:
    """Return the path of an object's page. `model` has the form "jobs/database"."""
    return f"/admin/{model}/{pk}/change/"


def visible_storages(user: User | None) -> QuerySet[Storage]:
    """Return the storages the user may use, or all for a superuser or a monitoring token (None)."""
    if user is not None and (is_database_limited(user) or is_backup_only(user)):
        return Storage.objects.none()
    return Storage.objects.all() if user is None or sees_all_users(user) else usable_storages(user)


@dataclass(frozen=True)
class WorkerState:
    """The state of a worker process.

    `is_live` is true if it has a recent heartbeat and accepts jobs. `newest_tools` is the major version of
    its newest client tools, or 0 if it has none.
    """

    role: str
    concurrency: int
    is_live: bool
    heartbeat_at: datetime
    newest_tools: int
    row: WorkerProcess


def live_workers(role: str) -> QuerySet[WorkerProcess]:
    """Return the processes that have a recent heartbeat and are not stopping.

    `role` is the name of a queue, or "upkeep" for the maintenance process.
    """
    return WorkerProcess.objects.filter(_is_live(), role=role)


def worker_states() -> list[WorkerState]:
    """Return the state of every registered process, live or not, in one query."""
    rows = WorkerProcess.objects.annotate(live=ExpressionWrapper(_is_live(), output_field=BooleanField()))
    return [
        WorkerState(
            row.role, row.concurrency, row.live, row.heartbeat_at, _newest_major(row.client_majors), row
        )
        for row in rows.order_by("host", "name")
    ]


def roles_without_worker(processes: Iterable[WorkerState], roles: Iterable[str]) -> list[str]:
    """Return the roles (queue names or upkeep) that have no live process, in the given order."""
    served = {process.role for process in processes if process.is_live}
    return [role for role in roles if role not in served]


def _is_live() -> Q:
    return has_recent_heartbeat() & Q(stopping=False)


def _newest_major(majors: Any) -> int:
    return max((one for one in majors if isinstance(one, int)), default=0) if isinstance(majors, list) else 0


def last_test_error(storage: Storage, operations: Iterable[str] = REQUIRED_OPERATIONS) -> str:
    """Return the error of the first of `operations` that failed in the storage's last test, or ""."""
    result = storage.test_result if isinstance(storage.test_result, dict) and not storage.lost_at else {}
    return next((str(result[name]) for name in operations if result.get(name)), "")


def is_usable(storage: Storage) -> bool | None:
    """Return whether the storage's last test could write and read, or None if it is untested or lost."""
    is_known = isinstance(storage.test_result, dict) and not storage.lost_at
    return not last_test_error(storage) if is_known else None


def workers_per_queue(found: Iterable[WorkerState]) -> dict[str, dict[str, int]]:
    """Return {"workers": live processes, "concurrency": total job slots} for each queue."""
    counted = {queue: {"workers": 0, "concurrency": 0} for queue in Queue.values}
    for one in found:
        if one.is_live and one.role in counted:
            counted[one.role]["workers"] += 1
            counted[one.role]["concurrency"] += one.concurrency
    return counted
