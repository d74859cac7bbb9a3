"""The API object, its routers, and the parts of the OpenAPI schema that all operations share."""

from __future__ import annotations

from functools import cache
from typing import Any

from django.conf import settings
from django.http import HttpRequest
from ninja import NinjaAPI
from ninja.operation import Operation
from ninja.security import HttpBearer

from dashboard import idempotency
from dashboard.api import errors
from dashboard.api.messages import with_api_messages
from dashboard.api.requests import checked
from dashboard.api_errors import API_PREFIX

# Each module has a `router`. All operations on one path must be in the same router.
ROUTERS = [
    "dashboard.api.jobs.router",
    "dashboard.api.job_actions.router",
    "dashboard.api.backups.router",
    "dashboard.api.restores.router",
    "dashboard.api.pitr.router",
    "dashboard.api.repairs.router",
    "dashboard.api.clone_repairs.router",
    "dashboard.api.row_histories.router",
    "dashboard.api.resources.router",
    "dashboard.api.lost.router",
    "dashboard.api.teams.router",
    "dashboard.api.report.router",
]
DESCRIPTION = (
    "Start and watch backups, restores and migrations, and manage pgbr's configuration. "
    "Create a token under Settings, and send it as `Authorization: Bearer TOKEN`."
)
ERROR_SCHEMA = {
    "type": "object",
    "required": ["error"],
    "properties": {
        "error": {
            "type": "object",
            "required": ["code", "message", "field"],
            "properties": {
                "code": {"type": "string", "description": "A stable identifier, such as `not_found`."},
                "message": {"type": "string"},
                "field": {"type": ["string", "null"], "description": "The field or parameter at fault."},
            },
        }
    },
}
IDEMPOTENCY_PARAMETER = {
    "in": "header",
    "name": idempotency.HEADER,
    "required": False,
    "description": "For 24 hours, the same request with this key returns the same job.",
    "schema": {"type": "string", "pattern": idempotency.KEY_PATTERN},
}
LOCATION_HEADER = {"Location": {"description": "The job's path.", "schema": {"type": "string"}}}


class Token(HttpBearer):
    """Declares the authentication scheme. Middleware verifies the token, and `checked` requires one."""

    def __call__(self, request: HttpRequest) -> Any:
        return self.authenticate(request, "")

    def authenticate(self, request: HttpRequest, token: str) -> Any:  # noqa: ARG002
        return request.user


class Api(NinjaAPI):
    def get_openapi_operation_id(self, operation: Operation) -> str:
        return operation.url_name.replace("-", "_")


api = Api(title="pgbr API", version="1", description=DESCRIPTION, auth=Token(), openapi_url=None)
api.add_decorator(checked, mode="view")
api.add_decorator(with_api_messages, mode="view")
errors.install_handlers(api)
for router in ROUTERS:
    api.add_router("", router)


@cache
def openapi_schema() -> dict[str, Any]:
    """Return the OpenAPI document. Operations declare only their successes, and the errors are added here."""
    schema = dict(api.get_openapi_schema(path_prefix=API_PREFIX))
    if settings.BASE_PATH:
        schema["servers"] = [{"url": settings.BASE_PATH}]
    components = schema["components"]
    components["schemas"]["Error"] = ERROR_SCHEMA
    content = {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}}
    components["responses"] = {
        f"Error{status}": {"description": meaning, "content": content}
        for status, meaning in errors.STATUSES.items()
    }
    for methods in schema["paths"].values():
        for operation in methods.values():
            _complete(operation, components["schemas"])
    return schema


def _complete(operation: dict[str, Any], schemas: dict[str, Any]) -> None:
    responses = operation["responses"]
    for status in errors.STATUSES:
        responses.setdefault(status, {"$ref": f"#/components/responses/Error{status}"})
    if 202 in responses:
        operation["parameters"].append(IDEMPOTENCY_PARAMETER)
        responses[202]["headers"] = LOCATION_HEADER
    if body := operation.get("requestBody"):  # No body is the same as an empty object.
        name = body["content"]["application/json"]["schema"].get("$ref", "").rpartition("/")[2]
        if name in schemas:
            body["required"] = bool(schemas[name].get("required"))
