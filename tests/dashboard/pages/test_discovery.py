"""Discovering and watching a server in the dashboard."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from django.contrib.messages import get_messages
from django.db.models.functions import Now

from jobs.access.secrets import encrypt
from jobs.connections.conninfo import conninfo_for
from jobs.databases import registration
from jobs.models import Database
from schedules import services
from tests import servers
from tests.abuse.fakepostgres import FakePostgres
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.forms import Form

pytestmark = pytest.mark.django_db

MARK = f"a{uuid.uuid4().hex[:8]}_"
HOSTILE = f'{MARK}"><script>alert(1)</script>'


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    made = servers.get(17)
    names = (f"{MARK}main", f"{MARK}crm", HOSTILE)
    for name in names:
        made.create_database(name)
    yield made
    for name in names:
        made.drop_database(name)


@pytest.fixture
def main(ada: Belongings, server: servers.TestServer) -> Database:
    ada.database.sealed_url = encrypt(server.url(f"{MARK}main"))
    ada.database.save()
    return ada.database


def discover(database: Database) -> str:
    return f"/admin/jobs/database/{database.pk}/discover/"


def change(database: Database) -> str:
    return f"/admin/jobs/database/{database.pk}/change/"


def names(ada: Belongings) -> set[str]:
    rows = Database.objects.filter(user=ada.user).select_related("user")
    return {conninfo_for(row).dbname for row in rows}


def test_discovery_page_lists_the_servers_databases_and_adds_the_selected_ones(
    ada: Belongings, main: Database
) -> None:
    page = ada.client.get(discover(main)).content.decode()
    assert f"{MARK}crm" in page
    assert "Added as shop-ada" in page
    assert " MB" in page
    assert "<script>alert" not in page
    form = Form(page, "discover-form")
    assert "names" not in form.values, "nothing is chosen yet"

    answer = ada.client.post(discover(main), form.sent(names=[f"{MARK}crm", HOSTILE]))

    assert answer.status_code == 302
    assert "Add a schedule" in " ".join(str(said) for said in get_messages(answer.wsgi_request))
    assert names(ada) == {f"{MARK}main", f"{MARK}crm", HOSTILE}
    for url in ("/admin/jobs/database/", "/admin/", discover(main)):
        assert b"<script>alert" not in ada.client.get(url).content


def test_discovery_page_offers_only_databases_that_are_not_added_yet(ada: Belongings, main: Database) -> None:
    page = ada.client.get(discover(main)).content.decode()

    assert f'value="{MARK}crm"' in page
    assert f'value="{MARK}main"' not in page


def test_discovery_page_can_add_all_databases_at_once(ada: Belongings, main: Database) -> None:
    ada.client.post(discover(main), {"all": "1"})
    assert {f"{MARK}main", f"{MARK}crm", HOSTILE} <= names(ada)


@pytest.mark.parametrize(("sent", "said"), [([], "Select at least one"), (["a\nb"], "line break")])
def test_discovery_page_reports_an_empty_selection_or_an_invalid_name(
    ada: Belongings, main: Database, sent: list[str], said: str
) -> None:
    answer = ada.client.post(discover(main), {"names": sent})

    assert said in " ".join(str(message) for message in get_messages(answer.wsgi_request))
    assert Database.objects.filter(user=ada.user).count() == 1


def test_discovery_page_of_another_users_database_gets_404(
    eve: Belongings, ada: Belongings, main: Database
) -> None:
    assert eve.client.get(discover(main)).status_code == 404
    assert eve.client.post(discover(main), {"all": "1"}).status_code == 404


def test_discovery_page_times_out_on_a_hung_server(ada: Belongings, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registration, "MAX_SESSION_SECONDS", 1.0)
    with FakePostgres({}, "hangs") as hostile:
        url = f"postgresql://u:hunter2@127.0.0.1:{hostile.port}/x?sslmode=disable"
        Database.objects.filter(pk=ada.database.pk).update(sealed_url=encrypt(url))
        answer = ada.client.get(discover(ada.database))

    assert answer.status_code == 302
    assert "did not finish within 1 s" in " ".join(
        str(message) for message in get_messages(answer.wsgi_request)
    )


# Watching


def filled(**changed: Any) -> dict[str, Any]:
    return {"name": "shop-ada", "url": "", "sslmode": "", "_save": "Save"} | changed


def test_saving_auto_discovery_patterns_and_schedule_triggers_a_new_scan(
    ada: Belongings, eve: Belongings
) -> None:
    plan = services.Plan(name="nightly", cron_expression="@daily")
    nightly = services.create(ada.database, plan, by=ada.user)
    theirs = services.create(eve.database, plan, by=eve.user)
    Database.objects.filter(pk=ada.database.pk).update(watched_at=Now())
    page = ada.client.get(change(ada.database)).content.decode()
    assert str(nightly.pk) in page
    assert str(theirs.pk) not in page

    sent = filled(watch="on", include=" shop_*\r\n\r\ncrm\r\n", exclude="*_test", schedule=str(nightly.pk))
    assert ada.client.post(change(ada.database), sent).status_code == 302

    row = Database.objects.get(pk=ada.database.pk)
    assert (row.watch, row.watch_include, row.watch_exclude) == (True, ["shop_*", "crm"], ["*_test"])
    assert (row.watch_schedule_id, row.watched_at) == (nightly.pk, None)
    page = ada.client.get(change(ada.database)).content.decode()
    assert "shop_*\ncrm</textarea>" in page


def test_saving_a_database_triggers_auto_discovery_only_after_a_relevant_change(ada: Belongings) -> None:
    Database.objects.filter(pk=ada.database.pk).update(watched_at=Now(), watched={"found": 3}, watch=True)

    ada.client.post(change(ada.database), filled(watch="on", protected="on"))
    row = Database.objects.get(pk=ada.database.pk)
    assert row.protected
    assert row.watched_at is not None
    ada.client.post(change(ada.database), filled(watch="on", url="postgresql://u@elsewhere.test/x"))
    assert Database.objects.filter(pk=row.pk, watched__isnull=True, watched_at=None).exists()


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"include": "x" * 201}, "at most 100 patterns"),
        ({"exclude": "\n".join(f"p{number}" for number in range(101))}, "at most 100 patterns"),
        ({"schedule": str(uuid.uuid4())}, "Select a valid choice"),
    ],
)
def test_invalid_auto_discovery_patterns_or_schedule_are_refused(
    ada: Belongings, changed: dict[str, Any], reason: str
) -> None:
    answer = ada.client.post(change(ada.database), filled(watch="on", **changed))

    assert reason in answer.content.decode()
    assert not Database.objects.get(pk=ada.database.pk).watch


def test_database_page_and_overview_show_the_last_auto_discovery_results(ada: Belongings) -> None:
    seen = {
        "found": 4, "new": ["shop-ada-new"], "vanished": [["crm here", "<crm>"]], "left": ["left alone"],
        "problems": ["odd could not be added: <why>"], "known": [],
    }  # fmt: skip
    Database.objects.filter(pk=ada.database.pk).update(watch=True, watched=seen, watched_at=Now())

    page = ada.client.get(change(ada.database)).content.decode()
    for words in (
        "no longer on the server",
        "&lt;crm&gt;",
        "crm here",
        "shop-ada-new",
        "left alone",
        "&lt;why&gt;",
    ):
        assert words in page
    assert "1 no longer found on the server" in ada.client.get("/admin/").content.decode()
    Database.objects.filter(pk=ada.database.pk).update(watched=seen | {"vanished": []})
    assert "has an auto-discovery error" in ada.client.get("/admin/").content.decode()
