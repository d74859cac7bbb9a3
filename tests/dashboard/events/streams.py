"""Opens, reads and closes event streams."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.test import Client

URL = "/api/events"


def stream(client: Client, seen: str = "", **headers: str) -> tuple[Any, Iterator[bytes]]:
    response: Any = client.get(URL, {"seen": seen}, headers=headers)
    assert response.status_code == 200
    pieces = iter(response.streaming_content)
    assert next(pieces).startswith(b"retry: ")
    return response, pieces


def close_stream(response: Any) -> None:
    """Disconnect as a browser does. `response.close()` would also close the test's database connection."""
    response._iterator.close()


def page_token(client: Client) -> str:
    """The token of a page that this browser just opened."""
    found: str = client.get("/admin/").context["live_seen"]
    return found
