"""Somebody with an account of their own, and the ids of what is another's, at every address there is."""

from __future__ import annotations

import re
from typing import Any

import pytest
from django.test import Client

from jobs.roles import Role, set_role
from tests.abuse.acting import House, house
from tests.abuse.addresses import Address, addresses, patterns
from tests.admin.conftest import Belongings

pytestmark = pytest.mark.slow

METHODS = ("GET", "HEAD", "POST", "DELETE")
RANGE: dict[str, Any] = {"HTTP_RANGE": "bytes=0-9"}
# What anybody gets at, without an account.
OPEN = {"health", "ready", "login-link", "admin:login", "admin:logout", "admin:jsi18n"}
SHORT = 5  # characters of an id that may be any number in a page
# What every account may look at: who works is nobody's own.
SHARED = "admin:jobs_workerprocess_"
TOKENS = re.compile(r'(csrfmiddlewaretoken" value|name="next" value|data-live-seen|datetime|title)="[^"]*"')


@pytest.fixture
def adas(ada: Belongings) -> House:
    return house(ada)


@pytest.fixture
def everywhere(adas: House) -> list[Address]:
    return addresses(adas)


def told(answer: Any) -> tuple[int, str, str]:
    """Status, where it leads and what it says, without what differs from one request to the next."""
    body = "" if answer.streaming else answer.content.decode(errors="replace")
    return answer.status_code, answer.headers.get("Location", ""), TOKENS.sub("", body)


def without(words: tuple[int, str, str], address: Address) -> tuple[int, str, str]:
    """As if it had been the address of what nobody has."""
    status, location, body = words
    theirs, nobodys = (each.rstrip("/").split("/") for each in (address.theirs, address.nobodys))
    for one, other in zip(theirs, nobodys, strict=True):
        if one != other:
            one, other = (each if len(each) > SHORT else f"/{each}/" for each in (one, other))
            location, body = location.replace(one, other), body.replace(one, other)
    return status, location, body


def test_every_address_of_anothers_answers_as_if_there_were_nothing(
    everywhere: list[Address], adas: House, eve: Belongings
) -> None:
    set_role(eve.user, Role.ADMIN)
    before, stored = adas.state(), adas.ada.stored()
    for address in everywhere:
        if not address.names_something or address.name.startswith(SHARED):
            continue
        for method in METHODS:
            headers = RANGE if method != "POST" else {}
            theirs, nobodys = (
                told(eve.client.generic(method, url, **headers)) for url in (address.theirs, address.nobodys)
            )
            assert theirs[0] in (302, 403, 404, 405), (method, address)
            assert without(theirs, address) == nobodys, (method, address)
    assert adas.state() == before
    assert adas.ada.stored() == stored


def test_every_address_asks_for_a_login(everywhere: list[Address], adas: House) -> None:
    before, stored = adas.state(), adas.ada.stored()
    nobody = Client()
    for address in everywhere:
        if address.name in OPEN:
            continue
        for method in ("GET", "POST", "DELETE"):
            answer = nobody.generic(method, address.theirs)
            to_login = answer.status_code == 302 and "/admin/login/" in answer.headers["Location"]
            assert to_login or answer.status_code in (401, 405), (method, address, answer.status_code)
    assert adas.state() == before
    assert adas.ada.stored() == stored


def test_every_address_is_tried(everywhere: list[Address]) -> None:
    """One that cannot be filled in has raised a `KeyError` by now."""
    assert {address.name for address in everywhere} == {name for name, _ in patterns()}
    with_ids = {name for name, pattern in patterns() if "id" in str(pattern.pattern)}
    assert {each.name for each in everywhere if each.names_something} >= with_ids - {"login-link"}
