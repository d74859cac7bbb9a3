"""A database whose URL is changed to another server is reported as unprotected, until someone decides."""

import re
import shlex

import pytest
from django.urls import reverse

from dashboard.health.doctor.pitr_servers import check_pitr
from dashboard.health.pitr_problems import server_path
from dashboard.resources.databases import DATABASES
from jobs.models import PitrServer
from jobs.pitr.setup.enable import PitrSettings
from jobs.pitr.windows import windows_of
from jobs.runtime.finding import Level
from schedules.pitr_schedules import enable_pitr
from tests.alerts import pitr_alerts
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import SHOP, apply
from tests.dashboard.management.conftest import call
from tests.jobs.pitr import sources
from tests.jobs.pitr.enabling import add, other_address, run, server, shared_source, slots, source, storage
from tests.jobs.pitr.streaming import run_base_backups, streaming

__all__ = ["apply", "call", "server", "shared_source", "source", "storage"]

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
LOST = "has lost point-in-time recovery"


@pytest.fixture(scope="module")
def shared_new_source():
    with sources.started() as start:
        yield start(18)  # Test servers of one version share their system identifier.


@pytest.fixture
def new(shared_new_source):
    yield shared_new_source
    run(shared_new_source, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")


@pytest.fixture
def wiki(source, superuser):
    return add(superuser, "wiki", source.url("wiki"))


@pytest.fixture
def reports(shop, superuser, client, call):
    """Return a function that names the interfaces that report the loss."""
    client.force_login(superuser)

    def find():
        said = call("pitr_status", "shop")
        texts = {
            "doctor": str([each for each in check_pitr() if each.level is Level.FAILED]),
            "status": said.out + said.err,
            "page": client.get(reverse("admin:jobs_database_overview", args=[shop.pk])).text,
            "overview": client.get("/admin/").text,
            "notification": str(pitr_alerts()),
        }
        return {name for name, text in texts.items() if LOST in text}

    return find


EVERYWHERE = {"doctor", "status", "page", "overview", "notification"}


def follow(call, text, command):
    """Run the command of this name that a message advises."""
    said = call(*shlex.split(re.search(rf"({command} [^`]+)`", text)[1]))
    assert said.code == 0, said.err
    return said


def move(call, url):
    return call("edit_database", "shop", "--url", "-", stdin=url).err


@pytest.mark.parametrize("through", ["shop", "wiki", "shop alone"])
def test_database_moved_to_another_server_is_reported_until_pitr_is_enabled_there(
    through, shop, source, new, storage, superuser, call, reports
):
    wiki = None if through == "shop alone" else add(superuser, "wiki", source.url("wiki"))
    connection = wiki if through == "wiki" else shop
    old = enable_pitr(connection, PitrSettings(storage=storage), by=superuser)
    assert reports() == set()

    advice = move(call, new.url("shop"))

    assert reports() == EVERYWHERE
    assert slots(source) == ([old.slot_name] if wiki else [])
    follow(call, advice, "pitr enable")
    (status,) = call("pitr_status", "shop", "--json").objects
    assert (status["name"], [status["slot"]]) == ("shop", slots(new))
    assert reports() == set()
    assert call("disable_pitr", "shop").code == 0
    assert (slots(new), reports()) == ([], set())
    assert slots(source) == ([old.slot_name] if wiki else [])


def test_after_a_database_moves_the_old_window_is_kept_and_recovering_from_it_warns(
    server, wiki, source, new, superuser, call
):
    with streaming(server) as streamer:
        streamer.step()
        run_base_backups(streamer)
        at = streamer.catch_up().isoformat()
    (window,) = windows_of(server)
    with_data = new.create_database("orders")
    run_in = add(superuser, "orders", with_data)
    new.execute("CREATE TABLE orders ()", "orders")
    api, body = client_for(superuser), {"server": "wiki", "at": at, "source_database": "shop"}

    def warnings(into, **values):
        found = api.post("/recoveries/check", body | {"into": into} | values).json()["findings"]
        return [
            each["title"] for each in found if each["level"] == "warn" and "another server" in each["title"]
        ]

    assert warnings("shop", target_name="copy") == []
    assert LOST in api.patch("/databases/shop", {"url": with_data}).json()["warnings"][-1]
    assert call("enable_pitr", "shop").code == 0

    assert windows_of(PitrServer.objects.get(name="wiki")) == [window]
    assert warnings("shop") == warnings(run_in.name)
    assert warnings("shop") == [
        '"orders" is on another server, and its data can be replaced with that of wiki'
    ]
    assert warnings("shop", target_name="copy") == [
        '"copy" is on another server than the one being recovered'
    ]
    assert warnings("wiki", target_name="copy") == []


@pytest.mark.parametrize("way", ["command", "api", "page"])
def test_dismissing_a_moved_databases_pitr_alert_leaves_the_old_server_enabled(
    way, server, shop, wiki, source, new, superuser, call, client, reports
):
    advice = move(call, new.url("shop"))
    assert reports() == EVERYWHERE

    if way == "command":
        follow(call, advice, "pitr disable")
    elif way == "api":
        assert client_for(superuser).post("/pitr/servers/shop/disable", {"confirm": "shop"}).json()["enabled"]
    else:
        page, url = client.get(server_path(server)).text, reverse("pitr-dismiss", args=[shop.pk])
        assert reverse("pitr-enable", args=[shop.pk]) in page
        assert url in page
        client.post(url)

    assert (reports(), slots(source)) == (set(), [server.slot_name])
    assert "not enabled for 'shop'" in call("pitr_status", "shop").err
    assert [each.title for each in check_pitr()] == ["point-in-time recovery of 'wiki'"]


def test_changing_a_url_to_another_address_of_the_same_server_keeps_pitr(
    shop, wiki, source, storage, superuser, call, reports
):
    server = enable_pitr(wiki, PitrSettings(storage=storage), by=superuser)
    DATABASES.update(shop, {"url": other_address(source)}, by=superuser)
    assert reports() == set()
    assert call("pitr_status", "shop", "--json").objects[0]["id"] == str(server.pk)


@pytest.mark.parametrize("has_wiki", [True, False])
def test_pitr_can_be_enabled_on_a_new_server_that_was_down_when_the_url_changed(
    has_wiki, server, source, new, superuser, call, reports
):
    if has_wiki:
        add(superuser, "wiki", source.url("wiki"))
    new.stop("fast")
    call("edit_database", "shop", "--no-check", "--url", "-", stdin=new.url("shop"))
    new.start()
    if has_wiki:
        assert reports() == EVERYWHERE
    else:
        with streaming(server) as streamer:
            streamer.monitor.step()
        assert "Another PostgreSQL cluster" in call("pitr_status", "shop").out

    assert call("enable_pitr", "shop").code == 0

    assert slots(new) == [PitrServer.objects.get(name="shop").slot_name] != [server.slot_name]
    server.refresh_from_db()
    assert (server.enabled, server.slot_exists, slots(source)) == (has_wiki, True, [server.slot_name])
    assert reports() == set()


def test_moving_a_database_back_to_its_server_clears_the_lost_pitr_alert(
    server, wiki, source, new, call, reports
):
    move(call, new.url("shop"))
    move(call, source.url("shop"))
    assert reports() == set()
    assert call("pitr_status", "shop", "--json").objects[0]["id"] == str(server.pk)


def test_pitr_lost_by_an_ordinary_users_url_change_is_reported_only_to_superusers(
    server, source, new, user, call
):
    add(user, "hers", source.url("wiki"))
    assert "warnings" not in client_for(user).patch("/databases/hers", {"url": new.url("shop")}).json()
    assert f"The database hers {LOST}" in call("pitr_status", "shop", "--user", server.user.username).out


def test_config_file_that_moves_two_databases_enables_pitr_there_on_the_second_apply(
    source, new, superuser, apply, call, monkeypatch
):
    text = SHOP + '[databases.wiki]\nurl = { env = "WIKI_URL" }\n[pitr.shop]\n'

    def apply_for(server):
        monkeypatch.setenv("SHOP_URL", server.url("shop"))
        monkeypatch.setenv("WIKI_URL", server.url("postgres"))
        said = apply(text)
        assert said.code == 0, said.err
        return said.out + said.err

    apply_for(source)
    with streaming(old := PitrServer.objects.get()) as streamer:
        streamer.step()

    assert f"The database shop {LOST}" in apply_for(new)
    assert f"shop and wiki {LOST.replace('has', 'have')}" in call("pitr_status", "shop").out
    assert slots(source) == []
    apply_for(new)
    with streaming(current := PitrServer.objects.get(name="shop")) as streamer:
        streamer.step()
    assert (current != old, slots(new)) == (True, [current.slot_name])
    assert "lost point" not in call("pitr_status").out
