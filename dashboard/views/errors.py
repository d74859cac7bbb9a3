"""The response to a request that raised an unhandled exception."""

from __future__ import annotations

import logging
import sys

from django.db.utils import Error
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.template.loader import render_to_string
from django.views.defaults import server_error

from jobs.db.connections import is_outage

RETRY_AFTER = "5"
OUTAGE_MESSAGE = "The metadata database is unavailable. See /api/ready for the reason."

log = logging.getLogger(__name__)


def handle_server_error(request: HttpRequest) -> HttpResponse:
    """Handle a server error (Django's `handler500`).

    An outage of the metadata database returns 503 instead of 500, so that it is not mistaken for a bug.
    """
    error = sys.exc_info()[1]
    if not (isinstance(error, Error) and is_outage(error)):
        return server_error(request)
    reason = " ".join(str(error).split())
    log.warning("cannot serve %s because the metadata database is unreachable: %s", request.path, reason)
    if request.path.startswith("/api/"):
        answer: HttpResponse = JsonResponse({"error": OUTAGE_MESSAGE}, status=503)
    else:
        answer = HttpResponse(render_to_string("away.html"), status=503)
    answer.headers["Retry-After"] = RETRY_AFTER
    # Django's `log_response` checks this flag. Without it, every request during an outage logs a traceback.
    answer._has_been_logged = True  # type: ignore[attr-defined]
    return answer
