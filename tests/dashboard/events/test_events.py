from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client
from pytest_django.fixtures import Settings

from dashboard.events import middleware, sse
from dashboard.events.hub import Hub
from tests.admin.conftest import browser
from tests.dashboard.events.conftest import quiet, tell

URL = "/api/events"


def stream(client: Client, seen: str = "", **headers: str) -> tuple[Any, Iterator[bytes]]:
    response: Any = client.get(URL, {"seen": seen}, headers=headers)
    assert response.status_code == 200
    pieces = iter(response.streaming_content)
    assert next(pieces).startswith(b"retry: ")
    return response, pieces


def leave(response: Any) -> None:
    """As a browser does. Closed by hand, a response would take the test's database connection along."""
    response._iterator.close()


def seen_by(client: Client) -> str:
    """The token of a page that this browser just opened."""
    found: str = client.get("/admin/").context["live_seen"]
    return found


def test_a_stream_tells_what_came_since_the_page(hub: Hub, user: User) -> None:
    client = browser(user)
    page = seen_by(client)
    response, pieces = stream(client, page)
    told = tell(user.pk, "completed")
    expected = f'id: {page[:-1]}1\ndata: {{"queue": "backup", "event": "completed", "id": "{told.id}"}}\n\n'
    assert next(pieces).decode() == expected
    assert response.headers["Content-Type"] == "text/event-stream"
    assert response.headers["X-Accel-Buffering"] == "no"
    assert {"no-cache", "no-store"} <= set(response.headers["Cache-Control"].split(", "))
    leave(response)
    assert hub.streams == 0


def test_what_fell_between_page_and_stream_is_a_refresh(hub: Hub, user: User) -> None:
    client = browser(user)
    page = seen_by(client)
    tell(user.pk)
    quiet(hub)
    response, pieces = stream(client, page)
    assert next(pieces).decode() == f"id: {hub.token(user.pk)}\nevent: refresh\ndata: {{}}\n\n"
    leave(response)


def test_a_browser_that_connects_again_says_where_it_was(hub: Hub, user: User, settings: Settings) -> None:
    settings.SSE_PING_SECONDS = 0.05
    client = browser(user)
    response, pieces = stream(client, "an old page", last_event_id=hub.token(user.pk))
    assert next(pieces) == b":\n\n", "the id of what it last heard counts, not what it began with"
    leave(response)
    response, pieces = stream(client, hub.token(user.pk), last_event_id="0-0")
    assert b"refresh" in next(pieces)
    leave(response)


def test_of_others_there_are_only_comments_also_for_a_superuser(
    hub: Hub, user: User, superuser: User, settings: Settings
) -> None:
    settings.SSE_PING_SECONDS = 0.05
    client = browser(superuser)
    response, pieces = stream(client, seen_by(client))
    for event in ("progress", "completed", "failed"):
        tell(user.pk, event)
    quiet(hub)
    assert {next(pieces) for _ in range(5)} == {b":\n\n"}
    leave(response)


def test_a_stream_ends_after_a_while(hub: Hub, user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sse, "MAX_STREAM_SECONDS", 0.2)
    client = browser(user)
    _, pieces = stream(client, seen_by(client))
    assert set(pieces) <= {b":\n\n"}
    assert hub.streams == 0


def test_nobody_is_told_without_a_login(hub: Hub, user: User) -> None:
    for client in (Client(), browser(user)):
        User.objects.update(is_active=False)
        response = client.get(URL)
        assert response.status_code == 401
        assert "Log in" in response.json()["error"]
    assert hub.streams == 0


def test_a_session_that_was_flushed_gets_no_second_stream(hub: Hub, user: User) -> None:
    client = browser(user)
    response, _ = stream(client)
    leave(response)
    client.session.flush()
    assert client.get(URL).status_code == 401


def test_a_session_is_over_before_its_streams_are_ended(
    hub: Hub, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Or a client that connects again at once would get a stream for another quarter of an hour."""
    client, answers = browser(user), list[int]()
    again = Client(headers={"cookie": f"pgbr_session={client.cookies['pgbr_session'].value}"})
    monkeypatch.setattr(middleware, "reconnect_streams", lambda _: answers.append(again.get(URL).status_code))
    client.post("/admin/logout/")
    assert answers == [401]


def test_only_get(hub: Hub, user: User) -> None:
    client = browser(user)
    assert client.post(URL).status_code == 405
    assert client.head(URL).status_code == 405, "its answer would never end"


@pytest.mark.parametrize("most", [0, 1])
def test_beyond_the_cap_a_browser_is_told_to_come_back_later(
    hub: Hub, user: User, settings: Settings, most: int
) -> None:
    settings.SSE_MAX_CLIENTS = most
    client = browser(user)
    taken = [stream(client)[0] for _ in range(most)]
    response = client.get(URL)
    assert response.status_code == 503
    assert int(response.headers["Retry-After"]) > 0
    assert "SSE_MAX_CLIENTS" in json.loads(response.content)["error"]
    assert client.get("/admin/").status_code == 200
    for one in taken:
        leave(one)


def test_without_a_hub_pages_are_not_live(db: None, user: User) -> None:
    client = browser(user)
    assert seen_by(client) == ""
    assert client.get(URL).status_code == 503


def test_a_page_is_dated_before_it_reads(hub: Hub, user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    """What is committed while a page is being made counts as not seen."""
    from dashboard.views import home

    shown = home.index_context

    def slow(request: Any) -> dict[str, Any]:
        found = shown(request)
        tell(user.pk)
        quiet(hub)
        return found

    monkeypatch.setattr(home, "index_context", slow)
    client = browser(user)
    response, pieces = stream(client, seen_by(client))
    assert b"refresh" in next(pieces)
    leave(response)


def test_only_pages_of_whoever_is_logged_in_have_a_token(hub: Hub, user: User) -> None:
    assert Client().get("/admin/login/").wsgi_request.live_seen == ""  # type: ignore[attr-defined]
    assert browser(user).get("/api/health").wsgi_request.live_seen == ""  # type: ignore[attr-defined]
    assert seen_by(browser(user)) == hub.token(user.pk)


def test_how_many_streams_are_open_is_for_superusers_and_monitors(
    hub: Hub, user: User, superuser: User, settings: Settings
) -> None:
    settings.METRICS_TOKEN, settings.SSE_MAX_CLIENTS = "token-for-metrics", 7
    response, _ = stream(browser(user))
    assert browser(superuser).get("/api/status").json()["live"] == {"streams": 1, "most": 7}
    monitor = Client(headers={"authorization": "Bearer token-for-metrics"})
    assert monitor.get("/api/status").json()["live"] == {"streams": 1, "most": 7}
    assert "live" not in browser(user).get("/api/status").json()
    leave(response)
