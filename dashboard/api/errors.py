"""The translation of exceptions into error responses."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from django.http import Http404, HttpRequest, HttpResponse
from ninja import NinjaAPI
from ninja.errors import ValidationError

from dashboard.api_errors import ApiError, error_response
from jobs.crypto.age import InvalidAgeKey
from jobs.crypto.fernet import CannotDecrypt
from jobs.errors import Conflict, Forbidden, InvalidValue, NotFound, ServiceError
from jobs.history.rerun import Unconfirmed
from jobs.migrate.dump_options import DUMP_PREFIX
from jobs.pgtools.dump.options import FIELDS as DUMP_FIELDS
from jobs.pgtools.errors import InvalidConninfo, InvalidFlags, PgToolsError
from jobs.pgtools.restore.options import RESTORE_FIELDS
from jobs.processors.request_limits import TooManyRequests
from jobs.storage.base import StoreError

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
    Unconfirmed: (422, "confirmation_required"),
    TooManyRequests: (429, "too_many_requests"),
    ServiceError: (422, "refused"),
    PgToolsError: (422, "refused"),
    StoreError: (422, "refused"),
}
RETRY_AFTER = "5"
MAX_FIELD_CHARS = 100

FIELD_OF_FLAG = {field.option: field.name for field in (*RESTORE_FIELDS, *DUMP_FIELDS)}
FIELD_OF_FLAG |= {"as": "target_name", "key-file": "private_key"}
FLAG = re.compile(r"(?<=`)--([a-z][a-z-]*)")
FLAGS = re.compile(r"`--([^`\n]{1,200})`")
TOP_LEVEL_FIELDS = {"mode", "preset", "staged", "target_name", "private_key"}
QUOTED_ENTRY = re.compile(r"""(?<=`): (?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*") """)
OWNER_HINT = re.compile(r"\w+ the owner with --user or --team\.")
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
        flag = FLAG.search(str(error))
        name = _field_name(flag[1]) if flag else ""
        if name not in TOP_LEVEL_FIELDS and "." not in name:
            name = f"{field}.{name}" if name else field
        raise InvalidValue(name, str(error)) from error


@contextmanager
def value_of(field: str, *others: type[Exception]) -> Iterator[None]:
    """Attribute an unknown name, a bad URL or key, or one of `others` in the block to a body field."""
    kinds: tuple[type[Exception], ...] = (NotFound, InvalidConninfo, InvalidAgeKey, *others)
    try:
        yield
    except kinds as error:
        raise InvalidValue(field, str(error)) from error


def in_api_terms(message: str) -> str:
    """Return a service's message with command-line flags replaced by field names, and no quoted entries."""
    message = QUOTED_ENTRY.sub(": an entry ", FLAGS.sub(_as_fields, message))
    return OWNER_HINT.sub("Use a token of its owner.", message).replace(" (see add_database)", "")


def _as_fields(span: re.Match[str]) -> str:
    """Rewrite flags such as `--mode new --as NAME` as "`mode: new` and `target_name`"."""
    fields = []
    for part in span[1].split(" --"):
        flag, _, value = part.replace("=", " ", 1).partition(" ")
        if flag.startswith("no-") and flag not in FIELD_OF_FLAG:
            flag, value = flag.removeprefix("no-"), "false"
        name = _field_name(flag)
        fields.append(f"`{name}: {value}`" if value and not value.isupper() else f"`{name}`")
    return " and ".join(fields)


def _field_name(flag: str) -> str:
    if flag.startswith(DUMP_PREFIX):
        return f"dump_options.{_field_name(flag.removeprefix(DUMP_PREFIX))}"
    return FIELD_OF_FLAG.get(flag, flag.replace("-", "_"))


def _refusal(_request: HttpRequest, error: Any) -> HttpResponse:
    status, code = next(REFUSALS[kind] for kind in type(error).__mro__ if kind in REFUSALS)
    if isinstance(error, Unconfirmed):
        message = f"{error.what}. To proceed, set `confirm` to {error.name!r}."
        return error_response(status, code, message, "confirm")
    field = error.field if isinstance(error, InvalidValue) else None
    response = error_response(status, code, in_api_terms(str(error)), field or None)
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
