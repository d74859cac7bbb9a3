"""The checks that every request passes before its operation runs: token, query string, path and body."""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable
from typing import Any, NoReturn

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponseBase
from ninja.operation import Operation

from dashboard.accounts.bearer import unauthorized
from dashboard.api.errors import MAX_FIELD_CHARS, unknown_field
from dashboard.api_errors import ApiError
from jobs.access.roles import token_of
from pgbr.util.text import UNSTORABLE

View = Callable[..., HttpResponseBase]

MAX_BODY_BYTES = 2**20
MAX_PARAMETER_CHARS = 1000
# `curl -d` declares a form, and fetch() declares text. Neither is a CSRF risk, because cookies are ignored.
JSON_TYPES = ("", "application/json", "application/x-www-form-urlencoded", "text/plain")


def caller(request: HttpRequest) -> User:
    """Return the user of the request's token, who carries the token's limits."""
    assert isinstance(request.user, User)  # noqa: S101  # `checked` has verified the token.
    return request.user


def checked(run: View) -> View:
    """Decorate an operation's `run` method with the checks. Afterwards, the body is a valid JSON object."""
    operation: Operation = inspect.unwrap(run).__self__
    models: dict[str | None, Any] = {model.__ninja_param_source__: model for model in operation.models}
    parameters = set(models["query"].__ninja_flatten_map__) if "query" in models else set()

    def view(request: HttpRequest, **path: Any) -> HttpResponseBase:
        if not isinstance(request.user, User) or token_of(request.user) is None:
            return unauthorized(request, "Send an API token in the header `Authorization: Bearer TOKEN`.")
        try:
            _check_parameters(request, parameters, path)
            body = _parse(_read_body(request))
            if body and "body" not in models:
                return unknown_field(next(iter(body))).response()
        except ApiError as error:
            return error.response()
        # The normal form lets a retry differ in spacing and key order.
        request._body = json.dumps(body, sort_keys=True).encode()
        return run(request, **path)

    return view


def _check_parameters(request: HttpRequest, known: set[str], path: dict[str, Any]) -> None:
    for name, values in request.GET.lists():
        if name not in known:
            raise unknown_field(name, "query parameter")
        if len(values) > 1:
            raise ApiError(422, "invalid_value", f"`{name}` may be given only once.", name)
    for name, value in (*path.items(), *request.GET.items()):
        if len(str(value)) > MAX_PARAMETER_CHARS:
            raise ApiError(422, "invalid_value", f"`{name}` exceeds {MAX_PARAMETER_CHARS} characters.", name)
        _check_text(name, str(value))


def _read_body(request: HttpRequest) -> bytes:
    """Return the body. Of an oversized one, read nothing or, if it is chunked, no more than the limit."""
    too_large = ApiError(413, "body_too_large", f"The body may have at most {MAX_BODY_BYTES} bytes.")
    length = request.META.get("CONTENT_LENGTH") or ""
    if length.isascii() and length.isdigit() and (len(length) > 20 or int(length) > MAX_BODY_BYTES):
        raise too_large
    # Django does not read a body without a Content-Length.
    chunked = not length and request.META.get("wsgi.input_terminated")
    try:
        body: bytes = request.META["wsgi.input"].read(MAX_BODY_BYTES + 1) if chunked else request.body
    except OSError as error:
        raise ApiError(400, "bad_request", "The body did not arrive completely. Send it again.") from error
    if len(body) > MAX_BODY_BYTES:
        raise too_large
    if not body and length.strip("0"):
        raise ApiError(400, "bad_request", "The body did not arrive. Send it again.")
    kind = request.content_type or ""
    if body and kind not in JSON_TYPES and not kind.endswith("+json"):
        raise ApiError(415, "unsupported_media_type", "Send JSON with `Content-Type: application/json`.")
    return body


def _parse(body: bytes) -> dict[str, Any]:
    """Return the JSON object in `body`, which is empty if there is no body."""
    try:
        found = json.loads(body.decode("utf-8-sig").strip() or "{}", parse_constant=_reject_constant)
    except UnicodeDecodeError:
        raise ApiError(400, "invalid_json", "The body is not valid UTF-8. Encode it as UTF-8.") from None
    except json.JSONDecodeError as error:
        message = f"The body is not valid JSON: {error.msg} (line {error.lineno}, column {error.colno})."
        raise ApiError(400, "invalid_json", message) from None
    except ValueError, RecursionError:
        raise ApiError(
            400, "invalid_json", "The body has an invalid number or is nested too deeply."
        ) from None
    if not isinstance(found, dict):
        raise ApiError(400, "invalid_json", "The body must be a JSON object.")
    _check_strings(found)
    return found


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(name)


def _check_strings(body: dict[str, Any]) -> None:
    pending: list[tuple[str, Any]] = [("", body)]
    while pending:
        field, value = pending.pop()
        if isinstance(value, str):
            _check_text(field, value)
        elif isinstance(value, list):
            pending += [(field, item) for item in value]
        elif isinstance(value, dict):
            for key, item in value.items():
                nested = (f"{field}.{key}" if field else key)[:MAX_FIELD_CHARS]
                pending += [(nested, item), (nested, key)]


def _check_text(field: str, text: str) -> None:
    """Refuse the characters that PostgreSQL cannot store."""
    if UNSTORABLE.search(text):
        raise ApiError(422, "invalid_value", f"`{field}` contains NUL or an unpaired surrogate.", field)
