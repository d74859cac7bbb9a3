"""Another's ids where an address or a form of one's own has room for one: parameters, lists, hidden ones."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from django.db import transaction
from django.db.models import Model
from django.test import Client

from jobs.models import Database
from jobs.secrets import encrypt
from schedules.models import ScheduleStorage
from tests.abuse.acting import KINDS, House, house
from tests.abuse.addresses import NO_NUMBER, NOBODY, addresses, ids_of
from tests.abuse.pages import FilledForm, Page
from tests.admin.conftest import Belongings, browser

pytestmark = pytest.mark.slow

# Parameters that are an id, or hold one, and of what.
DATABASES = ("database", "source", "target", "database_id", "database__id__exact")
FRESH = re.compile(
    r'((csrfmiddlewaretoken|token)" value|data-live-seen|datetime|title)="[^"]*"'
    r'|data-[a-z-]+="[\d.]+"|\d+ (second|minute)s?( ago)?|just now|\d+s\b|asked=[^"& ]*'
)


@pytest.fixture
def houses(ada: Belongings, eve: Belongings) -> tuple[House, House]:
    """ada's and eve's; eve's databases answer nothing at once."""
    Database.objects.filter(pk=eve.database.pk).update(sealed_url=encrypt("postgresql://a:b@127.0.0.1:1/c"))
    return house(ada), house(eve)


Ids = dict[str, tuple[list[Any], Any]]


def secrets_of(adas: House) -> list[str]:
    """Ids and names that are ada's alone."""
    kinds = [found for key, (found, _) in ids_of(adas).items() if key not in ("user", "workerprocess")]
    ids = {str(each) for found in kinds for each in found if len(str(each)) > 9}
    return sorted({*ids, str(adas.ada.copy.pk), adas.ada.database.name, adas.ada.storage.name})


def pages(client: Client, of: House) -> Iterator[tuple[str, Any]]:
    """(address, answer) of all that `of` may look at."""
    for address in sorted({each.theirs for each in addresses(of)}):
        if "logout" in address or address.endswith(("/download", "/api/events")):
            continue
        answer = client.get(address)
        if answer.status_code == 200:
            yield address, answer


@contextmanager
def undone() -> Iterator[None]:
    """What happens within is as if it had not."""
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


def test_no_page_or_answer_of_ones_own_holds_anything_of_anothers(houses: tuple[House, House]) -> None:
    adas, eves = houses
    secrets = secrets_of(adas)
    seen = 0
    for address, answer in pages(eves.client, eves):
        text = answer.content.decode()
        assert [secret for secret in secrets if secret in text] == [], address
        seen += 1
    assert seen > 50


def questions(adas: House, known: Ids) -> Iterator[tuple[str, str]]:
    """Query strings with ids of ada's, and the same with nobody's."""
    ids = {name: str(found[0]) for name, (found, _) in known.items()}
    backup, event, name = ids["backupjob"], ids["activityevent"], adas.ada.database.name
    shared = dict.fromkeys(DATABASES, ids["database"]) | {"schedule": ids["schedule"], "mode": "new"}
    shared |= {"check": "1", "name": "x", "person": ids["user"], "to": ids["user"]}
    yield _pair(shared | {"like": backup, "ids": f"{ids['database']},{backup},{ids['upload']}"}, adas, known)
    chosen = {"chosen": f"backup:{backup}", "all": "yes", "q": backup[:13]}
    place = {"older": f"2030-01-01T00:00:00+00:00~backup~{backup}"}
    yield _pair(shared | {"like": ids["restorejob"]} | chosen | place, adas, known)
    found = {"q": name, "term": name, "newer": f"2020-01-01T00:00:00+00:00~change~{event}"}
    yield _pair({"like": ids["migrationjob"]} | found, adas, known)


def _pair(wanted: dict[str, str], adas: House, known: Ids) -> tuple[str, str]:
    query = "&".join(f"{name}={value}" for name, value in wanted.items())
    return query, nobodys(query, adas, known)


def nobodys(text: str, adas: House, known: Ids) -> str:
    """With ids and names that nothing has in place of ada's."""
    for name in (adas.ada.database.name, adas.ada.storage.name):
        text = text.replace(name, "x" * len(name))
    for found, nobody in known.values():
        for each in found:
            if isinstance(each, int):
                text = re.sub(rf"\b(person|to)={each}\b", rf"\1={NO_NUMBER}", text)
                text = text.replace(f"~{each}", f"~{nobody}")
            else:
                text = text.replace(str(each), str(nobody)).replace(str(each)[:13], str(nobody)[:13])
    return text


def test_a_parameter_with_anothers_id_is_one_with_nobodys(houses: tuple[House, House]) -> None:
    adas, eves = houses
    known = ids_of(adas)
    for address in [address for address, _ in pages(eves.client, eves)]:
        for theirs, of_nobody in questions(adas, known):
            one, other = (
                FRESH.sub("", _told(eves.client, f"{address}?{query}")) for query in (theirs, of_nobody)
            )
            assert nobodys(one, adas, known) == nobodys(other, adas, known), (address, theirs)


def _told(client: Client, url: str) -> str:
    answer = client.get(url)
    client.cookies.pop("messages", None)  # or the next page would tell them
    return f"{answer.status_code} {answer.headers.get('Location')} {answer.content.decode(errors='replace')}"


# Forms -------------------------------------------------------------------------------------------


def rows() -> list[dict[str, Any]]:
    kinds: list[type[Model]] = [*KINDS, ScheduleStorage]
    return [row for kind in kinds for row in kind._default_manager.order_by("pk").values()]


def anothers_for(name: str, adas: House) -> list[str]:
    """What somebody would put into a field of that name."""
    ada = adas.ada
    if "storage" in name or "copy" in name:
        return [str(ada.storage.pk), str(ada.copy.pk)]
    if "schedule" in name:
        return [str(adas.schedule.pk)]
    return [str(each) for each in (ada.database.pk, ada.backup.pk, adas.upload.pk, NOBODY)]


def test_a_form_of_ones_own_takes_nothing_of_anothers(houses: tuple[House, House]) -> None:
    adas, eves = houses
    client = browser(eves.ada.user, raise_request_exception=False)
    before, secrets, sent = rows(), secrets_of(adas), 0
    of_ada = [row for row in before if _holds(row, secrets)]
    for address, answer in list(pages(client, eves)):
        if not answer.headers.get("Content-Type", "").startswith("text/html"):
            continue
        for form in Page(answer.content.decode()).forms:
            for name in sorted(form.choices - {"csrfmiddlewaretoken"}):
                for value in anothers_for(name, adas):
                    with undone():
                        sent += 1
                        _slip_in(client, address, form, {name: value})
                        now = rows()
                        assert [row for row in of_ada if row not in now] == [], (address, name)
                        fresh = [row for row in now if row not in before]
                        assert [row for row in fresh if _holds(row, secrets)] == [], (address, name)
    assert sent > 100


def _holds(row: dict[str, Any], secrets: list[str]) -> bool:
    text = str(row)
    return any(each in text for each in secrets)


def _slip_in(client: Client, address: str, form: FilledForm, changed: dict[str, str]) -> None:
    data = {**form.fields, **changed, "word": "shop-eve"}
    target = form.action or address
    answer = client.get(target, data) if form.method == "get" else client.post(target, data)
    assert answer.status_code < 500, (address, target, changed)
