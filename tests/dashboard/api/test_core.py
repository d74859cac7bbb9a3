"""Tests for the API's errors, request checks, schema and docs page."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import OperationalError
from django.test import Client

from dashboard.api import errors
from dashboard.api.requests import MAX_BODY_BYTES
from dashboard.middleware import CONTENT_SECURITY_POLICY
from jobs.models import Database
from tests.dashboard.api.conftest import ApiClient, client_for, refusal
from tests.workers import CHECKOUT, process_environment

BACKUPS = "/databases/shop/backups"


def test_unknown_routes_and_methods_get_json(api: ApiClient, user: User) -> None:
    for path in ("/", "/nothing", "/jobs/"):
        assert refusal(client_for(user, "viewer").post(path)) == (404, "unknown_route", None)
    response = api.delete("/jobs")
    assert (*refusal(response), response.headers["Allow"]) == (405, "method_not_allowed", None, "GET")
    assert refusal(api.post("/openapi.json")) == (405, "method_not_allowed", None)


def test_api_rejects_a_browser_session_without_a_token(client: Client, superuser: User) -> None:
    client.force_login(superuser, backend="django.contrib.auth.backends.ModelBackend")
    assert refusal(client.get("/api/v1/jobs"))[:2] == (401, "unauthorized")
    assert refusal(client.post(f"/api/v1{BACKUPS}"))[:2] == (401, "unauthorized")
    assert 'href="/api/v1/docs"' in client.get("/admin/settings/").text


def test_malformed_bodies_are_refused(api: ApiClient) -> None:
    deep, huge = b"[" * 100_000, b'{"pin": ' + b"9" * 5000 + b"}"
    for body in (b"{", b"label=x", b"[]", b"null", b'{"pin": NaN}', "{}".encode("utf-16"), deep, huge):
        assert refusal(api.post(BACKUPS, body)) == (400, "invalid_json", None), body[:20]
    assert refusal(api.post(BACKUPS, b"{}", content_type="text/xml"))[:2] == (415, "unsupported_media_type")
    assert refusal(api.post(BACKUPS, b" " * (MAX_BODY_BYTES + 1)))[:2] == (413, "body_too_large")
    assert refusal(api.request("GET", "/jobs", {"limit": 1})) == (422, "unknown_field", "limit")


def test_api_accepts_empty_bodies_a_bom_and_json_sent_with_a_form_content_type(
    api: ApiClient, make_database: Callable[..., Database]
) -> None:
    make_database("postgres://shop@db.invalid/shop")
    form = "application/x-www-form-urlencoded"
    assert api.post(BACKUPS).status_code == 202
    assert api.post(BACKUPS, {"label": "a&b=%41"}, content_type=form).json()["label"] == "a&b=%41"
    assert api.post(BACKUPS, "{}".encode("utf-8-sig"), content_type="").status_code == 202


def test_api_error_names_the_invalid_parameter_but_not_its_value(api: ApiClient) -> None:
    job = "/jobs/00000000-0000-4000-8000-000000000000"
    assert refusal(api.get("/jobs?page=2")) == (422, "unknown_field", "page")
    assert refusal(api.get("/jobs?" + "a&" * 10_000)) == (400, "bad_request", None)
    for path, field in [
        ("/jobs?limit=201", "limit"), ("/jobs?limit=1&limit=2", "limit"), ("/jobs?status=s3cret", "status"),
        ("/jobs?cursor=s3cret", "cursor"), ("/jobs?database=%00", "database"), ("/jobs/s3cret", "id"),
        (f"{job}?wait=61", "wait"), (f"{job}?wait=nan", "wait"), ("/jobs?database=" + "x" * 1001, "database"),
    ]:  # fmt: skip
        response = api.get(path)
        assert refusal(response) == (422, "invalid_value", field)
        assert "s3cret" not in response.text
    assert refusal(api.post("/databases/a%00/backups")) == (422, "invalid_value", "name")


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [(OperationalError("s3cret"), 503, "unavailable"), (RuntimeError("s3cret"), 500, "internal_error")],
)
def test_api_returns_json_errors_for_database_outages_and_internal_errors(
    api: ApiClient, monkeypatch: pytest.MonkeyPatch, error: Exception, status: int, code: str
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise error

    monkeypatch.setattr("dashboard.api.jobs.newest_jobs", fail)
    api.client.raise_request_exception = False
    response = api.get("/jobs")
    assert refusal(response) == (status, code, None)
    assert ("Retry-After" in response.headers) == (status == 503)
    assert "s3cret" not in response.text


def test_the_schema_and_its_page_need_neither_a_token_nor_the_database(client: Client) -> None:
    paths = client.get("/api/v1/openapi.json").json()["paths"]
    for methods in paths.values():
        for operation in methods.values():
            assert set(operation["responses"]) > set(map(str, errors.STATUSES))
            assert operation["security"]
    start = paths["/api/v1/databases/{name}/backups"]["post"]
    assert [parameter["name"] for parameter in start["parameters"]] == ["name", "Idempotency-Key"]
    assert not start["requestBody"]["required"]

    page = client.get("/api/v1/docs")
    assert page.headers["Content-Security-Policy"] == CONTENT_SECURITY_POLICY
    assets = re.findall(r'(?:src|href)="(/static/[^"]+)"', page.text)
    assert [client.head(asset).status_code for asset in assets] == [200] * 4


def test_only_api_requests_import_ninja(transactional_db: None) -> None:
    script = """
import sys, django
django.setup()
from django.conf import settings
from django.core.management import call_command
from django.urls import reverse
import dashboard.management.commands.runworker
print("in a worker:", sorted({"ninja", "pydantic"} & set(sys.modules)))
import pgbr.wsgi  # Its forms read their settings from pydantic models.
reverse("settings")
call_command("migrate", verbosity=0, skip_checks=False, check_unapplied=True)
print("in the dashboard:", "ninja" in sys.modules)
"""
    done = subprocess.run(
        [sys.executable, "-c", script],
        cwd=CHECKOUT,
        env={"DJANGO_SETTINGS_MODULE": "pgbr.settings"} | process_environment(),
        capture_output=True,
        text=True,
    )
    assert done.stdout.splitlines()[-2:] == ["in a worker: []", "in the dashboard: False"], done.stderr
