"""The URLs of the API: its operations, its schema and its documentation page."""

from __future__ import annotations

from typing import Any

from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseNotAllowed, JsonResponse
from django.template.loader import render_to_string
from django.urls import URLPattern, path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_safe

from dashboard.api.requests import View
from dashboard.api.root import api, openapi_schema
from dashboard.api_errors import error_response


@require_safe
def schema(_request: HttpRequest) -> HttpResponse:
    return JsonResponse(openapi_schema())


@require_safe
def docs(_request: HttpRequest) -> HttpResponse:
    return HttpResponse(render_to_string("api/docs.html"))


def _with_json_405(view: View) -> View:
    @csrf_exempt
    def wrapper(request: HttpRequest, **arguments: Any) -> HttpResponseBase:
        response = view(request, **arguments)
        if isinstance(response, HttpResponseNotAllowed):
            allowed = ", ".join(sorted(response.headers["Allow"].split(", ")))
            response = error_response(405, "method_not_allowed", f"This path accepts only {allowed}.")
            response.headers["Allow"] = allowed
        return response

    return wrapper


def _patterns() -> list[URLPattern]:
    operations = [each for each in api.urls[0] if isinstance(each, URLPattern) and each.name != "api-root"]
    # A name can contain slashes, so "databases/NAME" would also match "databases/NAME/backups".
    operations.sort(key=lambda each: str(each.pattern).rpartition("/")[2].startswith("<path:"))
    pages = [path("openapi.json", schema, name="openapi"), path("docs", docs, name="docs")]
    return [
        path(str(each.pattern), _with_json_405(each.callback), name=each.name) for each in pages + operations
    ]


urlpatterns = _patterns()
