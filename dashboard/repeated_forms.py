"""A form that is submitted twice, as by a double click, does its work once.

Every rendering of a page has another masked CSRF token, so equal content means the same form on the same
page. A browser shows only the last response, so the second request gets the redirect and the messages of the
first. A form that is answered with a page, such as one with errors, may be submitted again. For those,
`once.js` ignores the second click.

Submissions are recorded in the session table, which all web processes share and upkeep purges. Their keys do
not match `SESSION_KEY_PATTERN`, so no cookie can name one.
"""

from __future__ import annotations

import json
import time
from datetime import timedelta
from typing import Any

from django.contrib import messages
from django.contrib.messages.storage.base import Message
from django.contrib.messages.storage.cookie import MessageDecoder, MessageEncoder
from django.contrib.sessions.backends.db import SessionStore
from django.contrib.sessions.models import Session
from django.http import HttpRequest, HttpResponseBase, HttpResponseRedirect
from django.shortcuts import redirect
from django.utils import timezone
from django.utils.crypto import salted_hmac

from dashboard.middleware import Middleware
from jobs.backup.enqueue import DOUBLE_CLICK_WINDOW

MAX_REQUEST_TIME = timedelta(minutes=10)  # After this, the first request's process is assumed to have died.
WAIT_SECONDS = 90.0  # A pre-flight check can take a minute.
POLL_SECONDS = 0.1
STILL_RUNNING = "This form was already submitted and has not finished. Check the result before you try again."


class RepeatedFormMiddleware(Middleware):
    """Middleware that answers a repeated form like the first. It must come after MessageMiddleware."""

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self._get_response(request)
        if key := getattr(request, "submission_key", None):
            _record_result(key, request, response)
        return response

    def process_view(self, request: HttpRequest, *_: Any) -> HttpResponseBase | None:
        if not _is_form(request):
            return None
        content = json.dumps([request.session.session_key, request.get_full_path(), *request.POST.lists()])
        # A keyed hash, because a form can contain a password.
        key = "form-" + salted_hmac(__name__, content, algorithm="sha256").hexdigest()[:32]
        deadline = time.monotonic() + WAIT_SECONDS
        while time.monotonic() < deadline:
            now = timezone.now()
            Session.objects.filter(pk=key, expire_date__lte=now).delete()
            unfinished = {"session_data": SessionStore().encode({}), "expire_date": now + MAX_REQUEST_TIME}
            row, is_first = Session.objects.get_or_create(pk=key, defaults=unfinished)
            if is_first:
                request.submission_key = key  # type: ignore[attr-defined]
                return None
            if result := row.get_decoded():
                return _repeat_result(request, result)
            time.sleep(POLL_SECONDS)
        messages.warning(request, STILL_RUNNING)
        return redirect("admin:index")


def _is_form(request: HttpRequest) -> bool:
    """Return whether a user submitted a page's form. Scripts only fetch previews, and send uploads."""
    if request.method != "POST" or request.path_info.startswith("/api/"):
        return False
    if request.headers.get("Sec-Fetch-Mode", "navigate") != "navigate":
        return False
    return request.user.is_authenticated and "csrfmiddlewaretoken" in request.POST


def _record_result(key: str, request: HttpRequest, response: HttpResponseBase) -> None:
    row = Session.objects.filter(pk=key)
    if not isinstance(response, HttpResponseRedirect):
        row.delete()
        return
    result = {"url": response.url, "messages": json.dumps(_unread_messages(request), cls=MessageEncoder)}
    row.update(session_data=SessionStore().encode(result), expire_date=timezone.now() + DOUBLE_CLICK_WINDOW)


def _repeat_result(request: HttpRequest, result: dict[str, str]) -> HttpResponseBase:
    unread = _unread_messages(request)
    for message in json.loads(result["messages"], cls=MessageDecoder):
        if message not in unread:
            messages.add_message(request, message.level, message.message, message.extra_tags)
    return HttpResponseRedirect(result["url"])


def _unread_messages(request: HttpRequest) -> list[Message]:
    """Return the messages that the next page shows, and leave them unread."""
    storage: Any = messages.get_messages(request)
    unread = list(storage)
    storage.used = False
    return unread
