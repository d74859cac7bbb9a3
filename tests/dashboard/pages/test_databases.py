from __future__ import annotations

from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from jobs.access.roles import Role, set_role
from jobs.access.secrets import decrypt
from jobs.connections.conninfo import save_server_facts
from jobs.models import ActivityEvent, BackupJob, Database, QueuedJob
from tests import servers
from tests.dashboard.pages.conftest import PASSWORD, Belongings
from tests.dashboard.pages.resources import HOSTILE

pytestmark = pytest.mark.slow

TABS = ("overview", "backups", "schedules", "change")
ADD = "/admin/jobs/database/add/"
URL = f"postgresql://app:{PASSWORD}@db.test:5433/shop"


def filled(**changed: Any) -> dict[str, Any]:
    return {"name": "orders", "url": URL, "sslmode": "", "_save": "Save"} | changed


def page_of(database: Database, tab: str = "change") -> str:
    return f"/admin/jobs/database/{database.pk}/{tab}/"


def test_added_database_has_an_encrypted_url_and_belongs_to_the_user(ada: Belongings) -> None:
    response = ada.client.post(ADD, filled(max_minutes="90", max_rate="2.5"))
    database = Database.objects.get(name="orders")
    assert response.status_code == 302
    assert database.user == ada.user
    assert decrypt(database.sealed_url, "it") == URL
    assert (database.max_duration, database.bandwidth_limit) == (5400, 2_500_000)
    assert ActivityEvent.objects.filter(action="add", object_id=str(database.pk)).exists()


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"url": f"mysql://app:{PASSWORD}@db.test/shop"}, "postgresql://"),
        ({"url": ""}, "Enter a host and user, or a connection URL"),
        ({"url": f"postgresql://app:{PASSWORD}@/shop?host=/run/postgresql"}, "socket"),
        ({"sslmode": "verify-full"}, "CA"),
        ({"ca_certificate": "no PEM"}, "PEM"),
        ({"name": "shop-ada"}, "already exists"),
        ({"url": "", "host": "db.test"}, "required unless you enter a URL"),
        ({"url": "", "host": "db.test", "login": "app", "port": "many"}, "port is not a number"),
        ({"name": "a\x07b"}, "printable"),
        ({"max_minutes": "0"}, "greater than or equal"),
    ],
)
def test_invalid_database_form_shows_the_reason_but_not_the_password(
    ada: Belongings, changed: dict[str, Any], reason: str
) -> None:
    response = ada.client.post(ADD, filled(**changed))
    page = response.content.decode()
    assert response.status_code == 200
    assert reason in page
    assert PASSWORD not in page
    assert Database.objects.filter(user=ada.user).count() == 1


def test_two_users_may_have_databases_with_the_same_name(ada: Belongings, eve: Belongings) -> None:
    assert eve.client.post(ADD, filled(name=ada.database.name)).status_code == 302
    assert Database.objects.filter(name=ada.database.name).count() == 2


def test_database_url_is_masked_and_kept_when_its_field_is_left_empty(ada: Belongings) -> None:
    before = ada.database.sealed_url
    page = ada.client.get(page_of(ada.database)).content.decode()
    assert "postgresql://app:••••@db.ada.test:5432/shop" in page
    ada.client.post(page_of(ada.database), filled(name="renamed", url=""))
    ada.database.refresh_from_db()
    assert ada.database.name == "renamed"
    assert decrypt(ada.database.sealed_url, "it") == decrypt(before, "it")


def test_only_a_changed_database_url_clears_the_stored_server_details(ada: Belongings) -> None:
    save_server_facts(ada.database, {"version": "16.4"})
    ada.client.post(page_of(ada.database), filled(url=""))
    ada.database.refresh_from_db()
    assert ada.database.facts == {"version": "16.4"}
    ada.client.post(page_of(ada.database), filled())
    ada.database.refresh_from_db()
    assert ada.database.facts is None


def test_superuser_cannot_set_a_socket_url_on_an_ordinary_users_database(
    ada: Belongings, root: Client
) -> None:
    """The files of the worker's machine are for superusers' own databases only."""
    socket = {"url": "postgresql://app@/shop?host=/run/postgresql", "name": "shop-ada"}
    assert root.post(page_of(ada.database), filled(**socket)).status_code == 200
    assert root.post(page_of(ada.database), filled(name="by root")).status_code == 302
    ada.database.refresh_from_db()
    assert (ada.database.name, ada.database.user) == ("by root", ada.user)
    assert root.post(ADD, filled(url=socket["url"])).status_code == 302


def test_connection_test_shows_the_servers_version_and_primary_status(ada: Belongings) -> None:
    ada.client.post(ADD, filled(url=servers.get(17).superuser_url()))
    database = Database.objects.get(name="orders")
    page = ada.client.post(f"/admin/jobs/database/{database.pk}/test/", follow=True).content.decode()
    assert "onnected to orders (PostgreSQL" in page
    assert ", primary" in page
    database.refresh_from_db()
    assert database.checked_at is not None


def test_a_failed_connection_test_says_why(ada: Belongings) -> None:
    ada.client.post(ADD, filled(url=f"postgresql://app:{PASSWORD}@127.0.0.1:1/shop"))
    database = Database.objects.get(name="orders")
    page = ada.client.post(f"/admin/jobs/database/{database.pk}/test/", follow=True).content.decode()
    assert "Cannot connect to 127.0.0.1:1" in page
    assert PASSWORD not in page


@pytest.mark.django_db(transaction=True)
def test_saving_a_database_tests_the_connection_only_if_it_changed(ada: Belongings) -> None:
    """A wrong password must show up before the first scheduled backup fails."""
    url = f"postgresql://app:{PASSWORD}@127.0.0.1:1/shop"
    page = ada.client.post(ADD, filled(url=url), follow=True).content.decode()
    database = Database.objects.get(name="orders")
    assert "added successfully" not in page
    assert "Cannot connect to 127.0.0.1:1" in page
    assert "orders was saved, but the connection test failed" in page
    assert "Backups will fail until" in page
    assert f"/database/{database.pk}/backup/" in page

    page = ada.client.post(page_of(database), filled(url="", max_rate="2"), follow=True).content.decode()
    assert "orders was saved, but" not in page
    assert "Cannot connect to 127.0.0.1:1" in page
    assert "Backups will fail until" in page

    page = ada.client.post(
        page_of(database), filled(url=servers.get(17).superuser_url()), follow=True
    ).content.decode()
    assert "onnected to orders (PostgreSQL" in page
    assert "Backups will fail until" not in page


def test_pages_escape_server_details_and_database_names(ada: Belongings) -> None:
    facts = {"version": HOSTILE, "owner": HOSTILE, "missing_privileges": [HOSTILE]}
    save_server_facts(ada.database, facts)
    Database.objects.filter(pk=ada.database.pk).update(name=HOSTILE)
    BackupJob.objects.filter(pk=ada.backup.pk).update(database_name=HOSTILE)
    QueuedJob.objects.filter(pk=ada.waiting.pk).update(payload={"database_name": HOSTILE, "flags": HOSTILE})
    steps = (*TABS, "backup", "delete")
    urls = [f"/admin/jobs/database/{ada.database.pk}/{step}/" for step in steps]
    for url in [
        *urls,
        "/admin/",
        "/admin/jobs/database/",
        "/admin/jobs/backupjob/",
        "/admin/jobs/queuedjob/",
    ]:
        page = ada.client.get(url).content.decode()
        assert HOSTILE not in page, url
        assert "&lt;script&gt;" in page, url


def test_undecryptable_database_url_is_reported_in_the_list_and_the_form(
    ada: Belongings, settings: Any
) -> None:
    settings.ENCRYPTION_KEYS = ["QUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUE="]
    for url in ("/admin/jobs/database/", page_of(ada.database)):
        assert "cannot be decrypted" in ada.client.get(url).content.decode()
    assert ada.client.post(page_of(ada.database), filled()).status_code == 302


def test_deleting_a_database_requires_its_name_and_keeps_its_backups(ada: Belongings) -> None:
    url = f"/admin/jobs/database/{ada.database.pk}/delete/"
    assert "Its backups (1 successful" in ada.client.get(url).content.decode()
    assert ada.client.post(url, {"word": "shop"}).status_code == 400
    assert Database.objects.filter(pk=ada.database.pk).exists()
    ada.client.post(url, {"word": ada.database.name})
    assert not Database.objects.filter(pk=ada.database.pk).exists()
    ada.backup.refresh_from_db()
    assert ada.backup.database_id is None
    assert ada.client.get(f"/admin/jobs/backupjob/{ada.backup.pk}/change/").status_code == 200
    assert len(ada.stored()) == 3


def url_of(name: str) -> str:
    return decrypt(Database.objects.get(name=name).sealed_url, "it")


PARTS = {
    "url": "",
    "host": "db.test",
    "port": "5433",
    "dbname": "a shop",
    "login": "app",
    "password": "p@:/ ",
}


def test_a_database_is_added_by_the_parts_of_its_url(ada: Belongings) -> None:
    assert ada.client.post(ADD, filled(**PARTS)).status_code == 302
    assert url_of("orders") == "postgresql://app:p%40%3A%2F%20@db.test:5433/a%20shop"


@pytest.mark.parametrize(
    "changed", [{"url": f'DATABASE_URL="{URL}"'}, {"url": "", "host": URL}, {"url": f"psql '{URL}'"}]
)
def test_database_form_extracts_the_url_from_a_pasted_env_line_or_psql_command(
    ada: Belongings, changed: dict[str, str]
) -> None:
    ada.client.post(ADD, filled(**changed))
    assert url_of("orders") == URL


def test_password_field_is_merged_into_the_connection_url(ada: Belongings) -> None:
    ada.client.post(ADD, filled(url="postgresql://app@db.test/shop?sslmode=require", password="p@ss"))
    assert url_of("orders") == "postgresql://app:p%40ss@db.test/shop?sslmode=require"


def test_a_password_replaces_a_placeholder_and_ignored_options_are_reported(ada: Belongings) -> None:
    pasted = "postgresql://app:[YOUR-PASSWORD]@db.test/shop?schema=public"
    assert "A placeholder was left in" in ada.client.post(ADD, filled(url=pasted)).content.decode()
    page = ada.client.post(ADD, filled(url=pasted, password="real"), follow=True)
    assert url_of("orders") == "postgresql://app:real@db.test/shop"
    assert "backups include all schemas" in page.content.decode()


def test_one_part_of_a_stored_url_is_changed_and_the_others_stay(ada: Belongings) -> None:
    ada.client.post(page_of(ada.database), filled(name="shop-ada", url="", password="new one"))
    assert url_of("shop-ada") == "postgresql://app:new%20one@db.ada.test/shop"
    ada.client.post(page_of(ada.database), filled(name="shop-ada", url="", host="db.ada.test", dbname="crm"))
    assert url_of("shop-ada") == "postgresql://app:new%20one@db.ada.test/crm"


@pytest.mark.parametrize(
    "change",
    [
        {"host": "other.test"},
        {"port": "5433"},
        {"ssh": "tunnel@bastion.test", "ssh_host_key": "SHA256:" + "A" * 43},
    ],
)
def test_the_stored_password_is_not_sent_to_another_server(ada: Belongings, change: dict[str, str]) -> None:
    before, values = url_of("shop-ada"), filled(name="shop-ada", url="", **change)
    refused = ada.client.post(page_of(ada.database), values)
    assert "Enter the password again" in refused.content.decode()
    assert url_of("shop-ada") == before
    assert ada.client.post(page_of(ada.database), values | {"password": "typed"}).status_code == 302
    assert ":typed@" in url_of("shop-ada")


def test_new_database_without_a_name_is_named_after_the_database_in_its_url(ada: Belongings) -> None:
    for expected in ("shop", "shop-2"):
        assert ada.client.post(ADD, filled(name=" ")).status_code == 302
        assert Database.objects.filter(user=ada.user, name=expected).exists()
    assert "required" in ada.client.post(page_of(ada.database), filled(name=" ")).content.decode()


@pytest.mark.parametrize("value", ["text", [1], 7, {"vanished": "x", "problems": 3, "new": {}, "found": "y"}])
def test_database_pages_render_with_malformed_json_columns(ada: Belongings, value: Any) -> None:
    facts = value if not isinstance(value, dict) else {"failure": {"reason": 7, "at": "yesterday"}}
    Database.objects.filter(pk=ada.database.pk).update(watch=True, watched=value, facts=facts)
    assert {ada.client.get(page_of(ada.database, tab)).status_code for tab in TABS} == {200}
    assert ada.client.get("/admin/jobs/database/").status_code == 200


@pytest.mark.parametrize(
    ("provider", "locale", "shown"), [("icu", "de-DE", "de-DE (icu)"), ("libc", "", "C.UTF-8")]
)
def test_database_page_shows_the_locale_that_sorts(ada, provider, locale, shown):
    facts = {"encoding": "UTF8", "collate": "C.UTF-8", "locale_provider": provider, "locale": locale}
    Database.objects.filter(pk=ada.database.pk).update(facts=facts)
    assert f"<dd>UTF8, {shown}</dd>" in ada.client.get(page_of(ada.database, "overview")).text


def test_database_page_offers_backup_and_upload_and_lists_its_jobs(ada: Belongings) -> None:
    page = ada.client.get(page_of(ada.database, "backups")).content.decode()
    assert f"/admin/jobs/upload/add/?database={ada.database.pk}" in page
    assert f'action="/admin/jobs/database/{ada.database.pk}/back-up-at-once/"' in page
    assert f'data-job="{ada.waiting.pk}"' in page
    assert f'data-job="{ada.backup.pk}"' in page


def test_database_page_shows_a_viewer_no_actions(ada: Belongings) -> None:
    set_role(ada.user, Role.VIEWER)
    page = "".join(ada.client.get(page_of(ada.database, tab)).text for tab in TABS)
    assert "Restore …" not in page
    for step in ("back-up-at-once", "backup/", "test/", "wipe/", "discover/", "upload/add", "schedule/add"):
        assert step not in page.partition("<main")[2], step


def test_each_tab_and_list_has_one_restore_button_and_tabs_are_private(
    ada: Belongings, eve: Belongings
) -> None:
    button = f'href="{reverse("restore-guide", args=[ada.database.pk])}"'
    tabs = [page_of(ada.database, tab) for tab in TABS]
    for url in ("/admin/", "/admin/jobs/database/", *tabs):
        page = ada.client.get(url).text
        assert page.count(button) == 1, url
        assert tabs[0] in page, url
    assert [eve.client.get(url).status_code for url in tabs[:3]] == [404] * 3


def test_a_database_saved_as_only_a_target_is_not_offered_a_schedule(ada: Belongings) -> None:
    offer = "Schedule nightly backups"
    assert offer in ada.client.post(ADD, filled(), follow=True).text
    page = ada.client.post(ADD, filled(name="staging", target_only="on"), follow=True).text
    assert "A target needs no backups" in page
    assert offer not in page


@pytest.mark.parametrize(
    ("before", "host", "after"),
    [
        ("a.test:5433", "c.test", "c.test:5433"),
        ("a.test:5433,b.test:5434", "c.test,d.test", "c.test:5433,d.test:5434"),
        ("a.test:5433,b.test:5434", "b.test", "b.test:5434"),
        ("a.test:5433,b.test:5433", "c.test,d.test,e.test", "c.test:5433,d.test:5433,e.test:5433"),
    ],
)
def test_changing_only_the_host_keeps_the_port(ada: Belongings, before: str, host: str, after: str) -> None:
    page = page_of(ada.database)
    ada.client.post(page, filled(name="shop-ada", url=f"postgresql://app:pw@{before}/shop"))
    ada.client.post(page, filled(name="shop-ada", url="", host=host, password="pw"))
    assert url_of("shop-ada") == f"postgresql://app:pw@{after}/shop"
