"""The error format of the HTTP API. Middleware uses it too, before a request reaches `dashboard.api`."""

from __future__ import annotations

from django.http import JsonResponse

API_PREFIX = "/api/v1/"


def error_response(status: int, code: str, message: str, field: str | None = None) -> JsonResponse:
    """Return an error. `code` is stable, and `field` names the parameter or body field at fault."""
    return JsonResponse({"error": {"code": code, "message": message, "field": field}}, status=status)


class ApiError(Exception):
    """A refusal that concerns only HTTP. Everything else is raised as a `jobs.errors.ServiceError`."""

    def __init__(self, status: int, code: str, message: str, field: str | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.field = field

    def response(self) -> JsonResponse:
        return error_response(self.status, self.code, str(self), self.field)
