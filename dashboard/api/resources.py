"""The operations on databases, storages, schedules and channels, which are generated from their settings.

The body models reject malformed requests and describe them in OpenAPI. The resources receive the JSON itself,
so that they see exactly the settings that were given.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from typing import Annotated, Any

from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from ninja import Query, Router, Schema
from pydantic import BaseModel, Field, create_model

from dashboard.api.errors import require_confirmation
from dashboard.api.jobs import start_job
from dashboard.api.paging import Page, PageQuery, paginate
from dashboard.api.requests import caller
from dashboard.api.schemas import DumpOptions, Job, RequestBody
from dashboard.api_errors import ApiError
from dashboard.resources.base import Resource
from dashboard.resources.channels import CHANNELS, ChannelDetails
from dashboard.resources.databases import DATABASES
from dashboard.resources.schedules import SCHEDULES, ScheduleDetails
from dashboard.resources.storages import STORAGES
from jobs.access.roles import is_backup_only
from jobs.models import NotificationTarget
from jobs.pitr.setup.connection_changes import collect_notes, needs_action
from pgbr.util.http import RequestFailed
from schedules.destructive import ExpiryCheck
from schedules.models import Schedule

router = Router()


class ConfirmQuery(Schema):
    confirm: str = Field("", description="The object's name. Without it, the request is refused.")


class DatabaseDeletionQuery(ConfirmQuery):
    accept: list[str] = Field([], description="The risk `undo-lost` leaves data for Undo on the server.")


class DatabaseName(BaseModel):
    """A database as a token with the backup role sees it."""

    model_config = {"extra": "forbid"}

    name: str


class SavedSchedule(ScheduleDetails):  # type: ignore[misc,valid-type]
    warnings: list[str] = Field(description="Settings that are valid but probably unintended.")


class SavedChannel(ChannelDetails):
    generated_secret: str | None = Field(
        description="The webhook secret, if this request generated one. It is never shown again."
    )


class ChannelTest(BaseModel):
    """The result of sending a test message."""

    ok: bool
    error: str | None


class DeletionWarnings(BaseModel):
    """The database was deleted, but its server's point-in-time recovery needs your attention."""

    warnings: list[str] = Field(description="What happened, and the SQL to run on the server.")


class Operations:
    """The list, create, get, update and delete operations for one kind of object."""

    def __init__(self, resource: Resource[Any], *, deletion: str, router: Router = router) -> None:
        self.resource, self.router = resource, router
        self.deletion = deletion  # What deleting does, for the documentation.
        self.saved: type[BaseModel] = resource.details  # The response to a change.
        self.path = f"/{resource.plural}/{{path:name}}"

    def describe_all(self, rows: Sequence[Any]) -> list[dict[str, Any]]:
        return [self.resource.describe(row) for row in rows]

    def describe_saved(self, row: Any) -> dict[str, Any]:
        return self.resource.describe(row)

    def create(self, values: dict[str, Any], by: User) -> Any:
        return self.resource.create(values, by=by)

    def update(self, row: Any, changes: dict[str, Any], by: User) -> Any:
        return self.resource.update(row, changes, by=by)

    def body_fields(self, *, partial: bool) -> dict[str, Any]:
        """Return the settings as fields of a body. In a partial one, all are optional and have no default."""
        fields = {}
        for name, info in self.resource.settings.model_fields.items():
            annotation = Annotated[info.annotation, *info.metadata] if info.metadata else info.annotation
            extra: Any = {"writeOnly": True} if name in self.resource.secrets else None
            default: Any = {"default_factory": _omitted} if partial else {"default": copy(info.default)}
            fields[name] = (
                annotation,
                Field(**default, description=info.description, json_schema_extra=extra),
            )
        return fields

    def route(self, method: str, path: str, name: str, response: Any) -> Callable[[Any], Any]:
        return self.router.api_operation(
            [method],
            path,
            response=response,
            url_name=name,
            summary=name.replace("-", " ").capitalize(),
            tags=[self.resource.plural.capitalize()],
        )

    def register(self) -> None:
        self._register_reading()
        self._register_changes()

    def register_test(self, test: Callable[..., Mapping[str, Any]], result: type[BaseModel]) -> None:
        @self.route("POST", f"{self.path}/test", f"test-{self.resource.kind}", result)
        def run_test(request: HttpRequest, name: str) -> JsonResponse:
            """Test the saved settings. A failed test also returns 200, so check `ok`."""
            user = caller(request)
            return JsonResponse(test(self.resource.find(user, name), by=user))

    def _register_reading(self) -> None:
        resource = self.resource
        details: Any = resource.details
        item: Any = details | DatabaseName if resource is DATABASES else details

        @self.route("GET", f"/{resource.plural}", f"list-{resource.plural}", Page[item])
        def list_all(request: HttpRequest, query: Query[PageQuery]) -> JsonResponse:
            """The list is sorted by name."""
            user = caller(request)
            if is_backup_only(user):
                return JsonResponse(paginate(resource.visible(user), query, lambda row: {"name": row.name}))
            page = paginate(resource.visible(user), query, lambda row: row)
            return JsonResponse(page | {"items": self.describe_all(page["items"])})

        @self.route("GET", self.path, f"get-{resource.kind}", details)
        def get(request: HttpRequest, name: str) -> JsonResponse:
            """Return the settings, except secrets, and the status."""
            return JsonResponse(resource.describe(resource.find(caller(request), name)))

    def _register_changes(self) -> None:
        resource, title = self.resource, self.resource.kind.capitalize()
        new = create_model(f"New{title}", __base__=RequestBody, **self.body_fields(partial=False))
        changes = create_model(f"{title}Changes", __base__=RequestBody, **self.body_fields(partial=True))

        @self.route("POST", f"/{resource.plural}", f"create-{resource.kind}", {201: self.saved})
        def create(request: HttpRequest, body: new) -> JsonResponse:  # type: ignore[valid-type]  # noqa: ARG001
            """Omitted settings get their defaults. No server is contacted."""
            row = self.create(json.loads(request.body), caller(request))
            return JsonResponse(self.describe_saved(row), status=201)

        @self.route("PATCH", self.path, f"update-{resource.kind}", self.saved)
        def update(request: HttpRequest, name: str, body: changes) -> JsonResponse:  # type: ignore[valid-type]  # noqa: ARG001
            """Change only the given settings. A nested object or a list is replaced as a whole."""
            user = caller(request)
            with collect_notes() as notes:
                row = self.update(resource.find(user, name), json.loads(request.body), user)
            return JsonResponse(self.describe_saved(row) | ({"warnings": notes} if notes else {}))

        asked: Any = DatabaseDeletionQuery if resource is DATABASES else ConfirmQuery

        def delete(request: HttpRequest, name: str, query: Query[asked]) -> HttpResponse:
            user = caller(request)
            row = resource.find(user, name)
            require_confirmation(query.confirm, row.name)
            with collect_notes() as notes:
                resource.delete(row, by=user, **query.model_dump(exclude={"confirm"}))
            if any(map(needs_action, notes)):
                return JsonResponse({"warnings": notes})
            response = HttpResponse(status=204)
            del response.headers["Content-Type"]
            return response

        delete.__doc__ = self.deletion
        responses: dict[int, Any] = {204: None} | ({200: DeletionWarnings} if resource is DATABASES else {})
        self.route("DELETE", self.path, f"delete-{resource.kind}", responses)(delete)


class ScheduleOperations(Operations):
    def __init__(self) -> None:
        super().__init__(SCHEDULES, deletion="The schedule's backups are kept, and no longer expire.")
        self.saved = SavedSchedule

    def describe_all(self, rows: Sequence[Schedule]) -> list[dict[str, Any]]:
        return SCHEDULES.describe_all(rows)

    def describe_saved(self, row: Schedule) -> dict[str, Any]:
        return SCHEDULES.describe(row) | {"warnings": SCHEDULES.warnings(row)}

    def body_fields(self, *, partial: bool) -> dict[str, Any]:
        fields = super().body_fields(partial=partial)
        fields["options"] = (DumpOptions, Field(default_factory=_omitted))
        description = "The name in `refresh`. Required to set a target, or to remove its SQL."
        fields["confirm_refresh"] = (str, Field(default_factory=_omitted, description=description))
        if partial:
            description = "The schedule's name. Required if the change makes retention delete backups."
            fields["confirm"] = (str, Field(default_factory=_omitted, description=description))
        return fields

    @transaction.atomic
    def create(self, values: dict[str, Any], by: User) -> Schedule:
        confirm = values.pop("confirm_refresh", None)
        saved = SCHEDULES.create(values, by=by)
        _confirm_refresh(confirm, None, saved)
        return saved

    @transaction.atomic
    def update(self, row: Schedule, changes: dict[str, Any], by: User) -> Schedule:
        confirm, confirm_refresh = changes.pop("confirm", None), changes.pop("confirm_refresh", None)
        if confirm_refresh and row.refresh_target:
            changes.setdefault("refresh", row.refresh_target.name)
        expiry = ExpiryCheck(row)
        saved = SCHEDULES.update(row, changes, by=by)
        _confirm_refresh(confirm_refresh, row, saved)
        expiry.approve(saved, confirm)
        return saved


class ChannelOperations(Operations):
    def __init__(self) -> None:
        super().__init__(CHANNELS, deletion="The channel's notification history is deleted too.")
        self.saved = SavedChannel

    def describe_saved(self, row: NotificationTarget) -> dict[str, Any]:
        return CHANNELS.describe(row) | {"generated_secret": CHANNELS.generated_secret(row) or None}


def _confirm_refresh(given: str | None, before: Schedule | None, saved: Schedule) -> None:
    if (needed := SCHEDULES.refresh_confirmation(before, saved)) and given != needed.name:
        message = f"{needed.consequence}. To proceed, set `confirm_refresh` to {needed.name!r}."
        raise ApiError(422, "confirmation_required", message, "confirm_refresh")


def _omitted() -> None:
    """Stand in for a field that was not given. Unlike a default, a factory does not appear in OpenAPI."""


def _test_channel(row: NotificationTarget, *, by: User) -> dict[str, Any]:
    try:
        CHANNELS.test(row, by=by)
    except RequestFailed as error:
        return {"ok": False, "error": str(error)}
    return {"ok": True, "error": None}


databases = Operations(DATABASES, deletion="The database's schedules are deleted too. Its backups are kept.")
storages = Operations(STORAGES, deletion="Only a storage that is not in use can be deleted.")
schedules, channels = ScheduleOperations(), ChannelOperations()
for operations in (databases, storages, schedules, channels):
    operations.register()
databases.register_test(DATABASES.test, DATABASES.test_result)
storages.register_test(STORAGES.test, STORAGES.test_result)
channels.register_test(_test_channel, ChannelTest)


@schedules.route("POST", f"{schedules.path}/run", "run-schedule", {202: Job})
def run_schedule(request: HttpRequest, name: str) -> JsonResponse:
    """Queue a backup with the schedule's settings. Its next run does not move."""
    user = caller(request)
    return start_job(request, lambda: SCHEDULES.run(SCHEDULES.find(user, name), by=user))
