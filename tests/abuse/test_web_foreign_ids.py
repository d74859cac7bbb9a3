"""Another user's ids in the query parameters and form fields of a user's own pages."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest
from django.db.models import Model
from django.test import Client

from jobs.access.secrets import encrypt
from jobs.models import Database
from schedules.models import ScheduleStorage
from tests.abuse.addresses import UNUSED_NUMBER, UNUSED_UUID, addresses, ids_of
from tests.abuse.pages import FilledForm, Page
from tests.abuse.responses import rolled_back
from tests.abuse.role_requests import KINDS, OwnedObjects, owned_objects
from tests.dashboard.pages.conftest import Belongings, browser

pytestmark = pytest.mark.slow

# Parameters that are an id, or hold one, and of what.
DATABASES = ("database", "source", "target", "database_id", "database__id__exact")
FRESH = re.compile(
    r'((csrfmiddlewaretoken|token)" value|data-live-seen|datetime|title)="[^"]*"'
    r'|data-[a-z-]+="[\d.]+"|\d+s\b|asked=[^"& ]*'
    r"|(in )?\d+ (second|minute|hour|day|month|year)s?( ago)?|just now|in a moment"
    r"|\b\d+m( \d+s)?\b|(\d{4}-\d\d-\d\d )?\d\d:\d\d(:\d\d)?,? UTC"
)


@pytest.fixture
def both_accounts(ada: Belongings, eve: Belongings) -> tuple[OwnedObjects, OwnedObjects]:
    """The objects of ada and of eve. Eve's database refuses connections."""
    Database.objects.filter(pk=eve.database.pk).update(sealed_url=encrypt("postgresql://a:b@127.0.0.1:1/c"))
    return owned_objects(ada), owned_objects(eve)


Ids = dict[str, tuple[list[Any], Any]]


def secrets_of(adas: OwnedObjects) -> list[str]:
    """Ids and names that are ada's alone."""
    kinds = [found for key, (found, _) in ids_of(adas).items() if key not in ("user", "workerprocess")]
    ids = {str(each) for found in kinds for each in found if len(str(each)) > 9}
    return sorted({*ids, str(adas.ada.copy.pk), adas.ada.database.name, adas.ada.storage.name})


def pages(client: Client, of: OwnedObjects) -> Iterator[tuple[str, Any]]:
    """Yield (URL, response) for every page that the owner of `of` may view."""
    for address in sorted({each.theirs for each in addresses(of)}):
        if "logout" in address or address.endswith(("/download", "/api/events")):
            continue
        answer = client.get(address)
        if answer.status_code == 200:
            yield address, answer


def test_no_page_contains_another_users_ids_or_names(
    both_accounts: tuple[OwnedObjects, OwnedObjects],
) -> None:
    adas, eves = both_accounts
    secrets = secrets_of(adas)
    seen = 0
    for address, answer in pages(eves.client, eves):
        text = answer.content.decode()
        assert [secret for secret in secrets if secret in text] == [], address
        seen += 1
    assert seen > 50


def query_pairs(adas: OwnedObjects, known: Ids) -> Iterator[tuple[str, str]]:
    """Yield query strings with ada's ids, each paired with the same string with unused ids."""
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


def _pair(wanted: dict[str, str], adas: OwnedObjects, known: Ids) -> tuple[str, str]:
    query = "&".join(f"{name}={value}" for name, value in wanted.items())
    return query, nobodys(query, adas, known)


def nobodys(text: str, adas: OwnedObjects, known: Ids) -> str:
    """Replace ada's ids and names with unused ones."""
    for name in (adas.ada.database.name, adas.ada.storage.name):
        text = text.replace(name, "x" * len(name))
    for found, nobody in known.values():
        for each in found:
            if isinstance(each, int):
                text = re.sub(rf"\b(person|to)={each}\b", rf"\1={UNUSED_NUMBER}", text)
                text = text.replace(f"~{each}", f"~{nobody}")
            else:
                text = text.replace(str(each), str(nobody)).replace(str(each)[:13], str(nobody)[:13])
    return text


def test_another_users_id_in_a_query_parameter_is_treated_like_an_unknown_id(
    both_accounts: tuple[OwnedObjects, OwnedObjects],
) -> None:
    adas, eves = both_accounts
    known = ids_of(adas)
    for address in [address for address, _ in pages(eves.client, eves)]:
        for theirs, of_nobody in query_pairs(adas, known):
            one, other = (
                FRESH.sub("", _response_text(eves.client, f"{address}?{query}"))
                for query in (theirs, of_nobody)
            )
            assert nobodys(one, adas, known) == nobodys(other, adas, known), (address, theirs)


def _response_text(client: Client, url: str) -> str:
    answer = client.get(url)
    client.cookies.pop("messages", None)  # or the next page would show them
    return f"{answer.status_code} {answer.headers.get('Location')} {answer.content.decode(errors='replace')}"


# Forms -------------------------------------------------------------------------------------------


def rows() -> list[dict[str, Any]]:
    kinds: list[type[Model]] = [*KINDS, ScheduleStorage]
    return [row for kind in kinds for row in kind._default_manager.order_by("pk").values()]


def foreign_ids_for(name: str, adas: OwnedObjects) -> list[str]:
    """Return ada's ids that an attacker would try in the field `name`."""
    ada = adas.ada
    if "storage" in name or "copy" in name:
        return [str(ada.storage.pk), str(ada.copy.pk)]
    if "schedule" in name:
        return [str(adas.schedule.pk)]
    return [str(each) for each in (ada.database.pk, ada.backup.pk, adas.upload.pk, UNUSED_UUID)]


def test_no_form_accepts_another_users_ids_in_choice_or_hidden_fields(
    both_accounts: tuple[OwnedObjects, OwnedObjects],
) -> None:
    adas, eves = both_accounts
    client = browser(eves.ada.user, raise_request_exception=False)
    before, secrets, sent = rows(), secrets_of(adas), 0
    of_ada = [row for row in before if _holds(row, secrets)]
    tried = set()  # Many pages repeat a form.
    for address, answer in list(pages(client, eves)):
        if not answer.headers.get("Content-Type", "").startswith("text/html"):
            continue
        for form in Page(answer.content.decode()).forms:
            fields = {**form.fields, "csrfmiddlewaretoken": ""}
            if (key := (form.method, form.action or address, str(fields), *sorted(form.choices))) in tried:
                continue
            tried.add(key)
            for name in sorted(form.choices - {"csrfmiddlewaretoken"}):
                for value in foreign_ids_for(name, adas):
                    with rolled_back():
                        sent += 1
                        _submit_changed(client, address, form, {name: value})
                        now = rows()
                        assert [row for row in of_ada if row not in now] == [], (address, name)
                        fresh = [row for row in now if row not in before]
                        assert [row for row in fresh if _holds(row, secrets)] == [], (address, name)
    assert sent > 100


def _holds(row: dict[str, Any], secrets: list[str]) -> bool:
    text = str(row)
    return any(each in text for each in secrets)


def _submit_changed(client: Client, address: str, form: FilledForm, changed: dict[str, str]) -> None:
    data = {**form.fields, **changed, "word": "shop-eve"}
    target = form.action or address
    answer = client.get(target, data) if form.method == "get" else client.post(target, data)
    assert answer.status_code < 500, (address, target, changed)
