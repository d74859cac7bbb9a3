"""The translation of exceptions into error responses."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from django.http import Http404, HttpRequest, HttpResponse
from ninja import NinjaAPI
from ninja.errors import ValidationError

from dashboard.api_errors import ApiError, error_response
from dashboard.resources.field_names import field_path
from jobs.errors import (
    AmbiguousName,
    ConfirmationRequired,
    Conflict,
    Forbidden,
    InvalidValue,
    NotFound,
    ServiceError,
    as_invalid_value,
)
from jobs.runtime.request_limits import TooManyRequests
from pgbr.crypto.age import InvalidAgeKey
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import InvalidConninfo, InvalidFlags, PgToolsError
from pgbr.storage.base import StoreError
from pgbr.util.references import Reference, options_named, parse

# Every operation can answer with these statuses. `root` adds them to the OpenAPI schema.
STATUSES = {
    400: "The request is malformed.",
    401: "The token is missing, invalid, expired or revoked.",
    403: "The token's role does not allow the request.",
    404: "The object does not exist, or the token cannot see it.",
    409: "The object's current state does not allow the request.",
    413: "The body is too large.",
    415: "The body is not declared as JSON.",
    422: "A value is invalid, or the request cannot be fulfilled.",
    429: "A limit has been reached. Retry-After gives the seconds to wait.",
    503: "The metadata database is unavailable. Retry-After gives the seconds to wait.",
}
# The status and code of each exception. The most specific class applies.
REFUSALS: dict[type[Exception], tuple[int, str]] = {
    Forbidden: (403, "forbidden"),
    NotFound: (404, "not_found"),
    Conflict: (409, "conflict"),
    CannotDecrypt: (409, "conflict"),
    InvalidValue: (422, "invalid_value"),
    InvalidFlags: (422, "invalid_value"),
    InvalidConninfo: (422, "invalid_value"),
    ConfirmationRequired: (422, "confirmation_required"),
    TooManyRequests: (429, "too_many_requests"),
    ServiceError: (422, "refused"),
    PgToolsError: (422, "refused"),
    StoreError: (422, "refused"),
}
RETRY_AFTER = "5"
MAX_FIELD_CHARS = 100

# Pydantic puts the members of a union into an error's location.
UNION_MEMBER = re.compile(r"int|str|bool|float|constrained-\w+|[\w-]+\[.*")
# Replacements for Pydantic's messages that quote the input or name Python classes.
PROBLEMS = {
    "uuid_parsing": "Input should be a UUID",
    "union_tag_invalid": "Input should be of a known kind",
    "model_type": "Input should be a JSON object",
}


def install_handlers(api: NinjaAPI) -> None:
    for kind in REFUSALS:
        api.add_exception_handler(kind, _refusal)
    api.add_exception_handler(ApiError, _api_error)
    api.add_exception_handler(ValidationError, _validation_error)
    api.add_exception_handler(Http404, _not_found)


def require_confirmation(given: str | None, name: str, effect: str = "This request is destructive.") -> None:
    """Refuse a destructive request unless its `confirm` value repeats the target's name."""
    if given != name:
        message = f"{effect} To proceed, set `confirm` to {name!r}."
        raise ApiError(422, "confirmation_required", message, "confirm")


def unknown_field(field: str, what: str = "field") -> ApiError:
    field = field[:MAX_FIELD_CHARS]
    message = f"There is no {what} `{field}`. See /api/v1/docs for the accepted ones."
    return ApiError(422, "unknown_field", message, field)


@contextmanager
def options_in(field: str) -> Iterator[None]:
    """Attribute invalid dump or restore options in the block to the body field that holds them."""
    try:
        yield
    except InvalidFlags as error:
        flag = next((option.name for option in options_named(str(error))), "")
        name = field_path(flag, field) or field_path(flag.removeprefix("no-"), field) or field
        raise InvalidValue(name, str(error)) from error


def value_of(field: str, *others: type[Exception]) -> AbstractContextManager[None]:
    """Attribute an unknown name, a bad URL or key, or one of `others` in the block to a body field."""
    return as_invalid_value(field, NotFound, InvalidConninfo, InvalidAgeKey, *others)


def _without_entries(message: str) -> str:
    """Omit the rejected entry from "`--table`: 'a.b.c' has ...", because errors do not repeat the input."""
    parts = parse(message)
    for at, (first, between, entry) in enumerate(zip(parts, parts[1:], parts[2:], strict=False)):
        if isinstance(first, Reference) and between == ": " and isinstance(entry, str):
            parts[at + 2] = "an entry"
    return "".join(map(str, parts))


def _refusal(_request: HttpRequest, error: Any) -> HttpResponse:
    status, code = next(REFUSALS[kind] for kind in type(error).__mro__ if kind in REFUSALS)
    if isinstance(error, ConfirmationRequired):
        message = f"{error.what}. To proceed, set `confirm` to {error.name!r}."
        return error_response(status, code, message, "confirm")
    field = error.field if isinstance(error, InvalidValue) else None
    cause = error.__cause__ if isinstance(error, InvalidValue) else error
    message = f"{cause.problem} Use a token of its owner." if isinstance(cause, AmbiguousName) else str(error)
    response = error_response(status, code, _without_entries(message), field or None)
    if status == 429:
        response.headers["Retry-After"] = RETRY_AFTER
    return response


def _api_error(_request: HttpRequest, error: Any) -> HttpResponse:
    response: HttpResponse = error.response()
    return response


def _not_found(_request: HttpRequest, _error: Any) -> HttpResponse:
    return error_response(404, "not_found", "The object was not found.")


def _validation_error(_request: HttpRequest, error: Any) -> HttpResponse:
    """Report one problem. An unknown field comes first, because a misspelling also makes a field missing."""
    problem = min(error.errors, key=lambda each: each["type"] != "extra_forbidden")
    field = _field_at_fault(problem)
    if problem["type"] == "extra_forbidden":
        return unknown_field(field).response()
    if problem["type"] == "missing":
        return error_response(422, "missing_field", f"`{field}` is required.", field)
    reason = PROBLEMS.get(problem["type"], problem["msg"]).removeprefix("Value error, ").rstrip(".")
    message = f"`{field}`: {reason}." if field else f"{reason}."
    return error_response(422, "invalid_value", message, field or None)


def _field_at_fault(problem: Mapping[str, Any]) -> str:
    source, *location = map(str, problem["loc"])
    if source == "body":
        del location[:1]  # The name of the view's argument.
    if problem["type"] != "extra_forbidden":
        location = [part for part in location if not UNION_MEMBER.fullmatch(part)]
    return ".".join(location)[:MAX_FIELD_CHARS]
