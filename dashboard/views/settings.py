"""The Settings page, which links to the parts of the configuration that the user may open."""

from __future__ import annotations

from django.contrib import admin
from django.http import HttpRequest, HttpResponseBase
from django.template.response import TemplateResponse
from django.views.decorators.http import require_safe


@require_safe
def settings_page(request: HttpRequest) -> HttpResponseBase:
    context = admin.site.each_context(request) | {"title": "Settings"}
    return TemplateResponse(request, "admin/settings.html", context)
