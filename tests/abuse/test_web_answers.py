"""What every kind of answer tells browsers and caches, whoever asks and however it ends."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from django.conf import settings
from django.db import OperationalError
from django.http import HttpResponseBase
from django.test import Client

from dashboard.events import hub
from dashboard.middleware import CONTENT_SECURITY_POLICY
from jobs.roles import Role, set_role
from tests.abuse.acting import House, house
from tests.abuse.addresses import NOBODY, addresses
from tests.admin.conftest import Belongings, browser

pytestmark = pytest.mark.slow

STATIC = "/static/pgbr/pgbr.css"
HEADERS = {
    "Content-Security-Policy": CONTENT_SECURITY_POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
}


@pytest.fixture
def adas(ada: Belongings) -> House:
    return house(ada)


def check(answer: HttpResponseBase, what: str) -> None:
    found = {name: answer.headers.get(name) for name in HEADERS}
    assert found == HEADERS, what
    if what != STATIC:
        assert answer.headers["X-Frame-Options"] == "DENY", what
        assert "no-store" in answer.headers["Cache-Control"], what
        assert "public" not in answer.headers["Cache-Control"], what


def answers(adas: House) -> Iterator[tuple[str, HttpResponseBase]]:
    """One of each address for whoever owns it and for nobody, and one of each kind of refusal."""
    client, nobody = browser(adas.ada.user), Client()
    for address in addresses(adas):
        if address.name not in ("admin:logout", "events"):
            yield f"GET {address.theirs}", client.get(address.theirs)
            yield f"GET {address.theirs} by nobody", nobody.get(address.theirs)
    backup = f"/admin/jobs/backupjob/{adas.ada.backup.pk}"
    download = f"/api/backups/{adas.ada.backup.pk}/download"
    yield "a part", client.get(download, headers={"Range": "bytes=0-9"})
    yield "no part", client.get(download, headers={"Range": "bytes=99999-"})
    yield "no such page", client.get("/nowhere")
    yield "no such backup", client.get(f"/api/backups/{NOBODY}/download")
    yield "no such host", client.get("/admin/", headers={"Host": "evil.test"})
    yield "no such filter", client.get("/admin/jobs/backupjob/?status__regex=x")
    yield "no token", browser(adas.ada.user, enforce_csrf_checks=True).post(f"{backup}/pin/")
    yield "no such method", client.delete("/api/events")
    yield "wrong password", nobody.post("/admin/login/", {"username": "ada", "password": "x"})
    yield "without a slash", client.get("/admin/jobs/backupjob")
    yield "no file", client.post("/api/uploads?name=x", b"", content_type="application/octet-stream")
    yield "done", client.post(f"{backup}/pin/")
    yield "a login link", nobody.get("/login/MQ/x-y/")
    set_role(adas.ada.user, Role.VIEWER)
    yield "above one's role", client.post(f"{backup}/pin/")
    yield STATIC, client.get(STATIC)
    yield "logged out", client.post("/admin/logout/")


def test_every_answer_has_every_header_and_stays_in_no_cache(adas: House) -> None:
    for what, answer in answers(adas):
        check(answer, what)


def test_locked_out_defects_and_outages_too(adas: House, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(settings.AXES_FAILURE_LIMIT):
        locked = Client().post("/admin/login/", {"username": "ada", "password": f"x{number}"})
    assert locked.status_code == 429
    check(locked, "locked out")
    client = browser(adas.ada.user, raise_request_exception=False)
    for error in (RuntimeError("a secret"), OperationalError("the connection is closed")):

        def broken(*_: Any, error: Exception = error) -> None:
            raise error

        monkeypatch.setattr("dashboard.accounts.views.current_user", broken)
        answer = client.get("/admin/account/")
        assert answer.status_code in (500, 503)
        check(answer, str(error))


def test_a_stream_of_events_too(ada: Belongings, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hub, "_hub", None, raising=False)
    refused = ada.client.get("/api/events")
    assert refused.status_code == 503
    check(refused, "no stream")


def test_what_a_cross_site_page_may_read_is_nothing(ada: Belongings) -> None:
    """No answer allows another origin, whatever it says of itself."""
    for origin in ("https://evil.test", "null", "http://127.0.0.1:8000.evil.test"):
        headers = {"Origin": origin, "Access-Control-Request-Method": "POST"}
        for method in ("GET", "OPTIONS"):
            for path in ("/admin/", "/api/uploads", "/api/status", "/api/events", STATIC):
                answer = ada.client.generic(method, path, headers=headers)
                allowed = [name for name in answer.headers if name.lower().startswith("access-control")]
                assert [answer.headers[name] for name in allowed if "evil" in answer.headers[name]] == []
                if path != STATIC:
                    assert allowed == [], (method, path)
