"""The pages for point-in-time recovery. tests/e2e/test_pitr.py runs a whole recovery in a browser."""

from __future__ import annotations

import html
import io
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import Client
from django.urls import reverse
from psycopg import sql

from dashboard.accounts.permissions import PITR_VIEWS
from dashboard.pages.pitr.views import MAX_POINTS
from jobs.access.secrets import decrypt, encrypt
from jobs.databases.registration import register
from jobs.models import (
    BackupJob,
    CatalogNames,
    Database,
    PitrServer,
    QueuedJob,
    RecoveryPoint,
    RestoreJob,
    WalFile,
)
from jobs.pitr.servers import addresses_of, join_addresses
from pgbr.crypto import age
from pgbr.postgres.servers.free_port import free_port
from tests.abuse.hostile import MARK, TEXT
from tests.abuse.markup import injected_markup
from tests.abuse.pages import Page
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr import sources, stored
from tests.jobs.pitr.stored import day
from tests.servers import TestServer

pytestmark = pytest.mark.django_db

TOKYO = ZoneInfo("Asia/Tokyo")


@pytest.fixture(scope="module")
def source() -> Iterator[TestServer]:
    with sources.started() as start:
        server = start(17)
        server.execute(sql.SQL("CREATE TABLE visits (id int)"), sources.SHOP)
        yield server


@pytest.fixture
def root(superuser: User) -> Client:
    return browser(superuser)


@pytest.fixture
def server(superuser: User, source: TestServer, tmp_path: Path) -> PitrServer:
    """Return a server with windows on the days 1.5 to 4 and 7.5 to 10, whose database is registered."""
    made = stored.make_server(superuser, stored.folder_storage(tmp_path / "wal"))
    made.database = register(superuser, "live", source.superuser_url(sources.SHOP), by=superuser)
    made.address = join_addresses(addresses_of(made.database))
    made.save()
    for first in (1, 7):
        stored.put_days(made, first, first + 2)
        stored.put_base(made, first + 0.5)
    return made


def add_point(server: PitrServer, at: float = 8.5, **columns: Any) -> RecoveryPoint:
    point = stored.drop_table(at)
    for name, value in {"server": server, **columns}.items():
        setattr(point, name, value)
    point.save()
    return point


def url(view: str, server: PitrServer) -> str:
    return reverse(f"pitr-{view}", args=[server.database_id if view == "enable" else server.pk])


def text(response: Any) -> str:
    return " ".join(html.unescape(re.sub(r"<[^>]*>", "", response.content.decode())).split())


def fields(response: Any) -> dict[str, str]:
    """Return what a browser would submit from the page's last form."""
    found = Page(response.content.decode()).forms[-1].fields
    return {name: values[0] for name, values in found.items() if values}


def open_form(root: Client, server: PitrServer, point: RecoveryPoint | None = None) -> dict[str, str]:
    return fields(root.get(url("recover", server), {"before": point.public_id} if point else {}))


def submit(root: Client, response: Any, **changes: str) -> Any:
    return root.post(response.request["PATH_INFO"], fields(response) | changes)


def review(root: Client, server: PitrServer, point: RecoveryPoint | None = None, **changes: str) -> Any:
    return root.post(url("recover", server), open_form(root, server, point) | {"step": "check"} | changes)


def test_pitr_pages_and_links_are_available_only_to_superusers(server: PitrServer, user: User) -> None:
    add_point(server)
    Database.objects.update(user=user)
    client = browser(user)
    for path in (reverse("pitr-list"), *(url(view.removeprefix("pitr-"), server) for view in PITR_VIEWS)):
        assert (client.get(path).status_code, client.post(path).status_code) == (403, 403), path
    for path in (f"database/{server.database_id}/overview/", "restore/", "backupjob/"):
        page = client.get(f"/admin/jobs/{path}")
        assert page.status_code == 200
        assert not re.search("/admin/pitr/|point.in.time|DROP TABLE", page.content.decode(), re.IGNORECASE)


def test_pitr_server_page_offers_recovery_only_for_points_inside_a_window(
    root: Client, server: PitrServer
) -> None:
    inside, lost = add_point(server), add_point(server, 5.5, table_name="lost", kind="truncate")
    page = root.get(url("server", server))
    for start, end in ((1.5, 4), (7.5, 10)):
        assert f"From {day(start):%F %T} UTC to {day(end):%F %T} UTC" in text(page)
    assert "Not recoverable" in text(page)
    assert re.search(r"TRUNCATE public.lost shop [^A-Z]*UTC [^A-Z]* Outside the recovery window", text(page))
    assert f"?before={inside.public_id}" in page.content.decode()
    assert f"?before={lost.public_id}" not in page.content.decode()
    assert "is outside the recovery window" in text(review(root, server, lost))


def test_failover_shows_the_sql_to_drop_the_slot_on_the_old_primary(
    root: Client, server: PitrServer, caplog: pytest.LogCaptureFixture
) -> None:
    statement = f"SELECT pg_drop_replication_slot('{server.slot_name}');"
    assert "old primary" not in text(root.get(url("server", server)))
    for _ in range(2):
        stored.put_history(server, 2, (1, 10))
    stored.put_wal(server, 10, 11, 11, timeline=2)
    call_command("pitr_status", server.name, user=server.user.username, stdout=(out := io.StringIO()))
    for shown in (text(root.get(url("server", server))), out.getvalue(), caplog.text):
        assert ("old primary" in shown, shown.count(statement)) == (True, 1)


def test_database_page_links_only_to_its_own_recovery_points(root: Client, server: PitrServer) -> None:
    own, other = add_point(server), add_point(server, 8.6, database_name="crm", database_oid=6)
    page = root.get(f"/admin/jobs/database/{server.database_id}/overview/").content.decode()
    assert f"{url('recover', server)}?before={own.public_id}" in page
    assert other.public_id not in page
    assert url("server", server) in root.get(reverse("start-restore")).content.decode()


def test_recovery_form_opened_from_a_database_page_preselects_that_database(
    root: Client, server: PitrServer, source: TestServer
) -> None:
    crm = register(server.user, "customers", source.superuser_url("crm"), by=server.user)
    path = f"{url('recover', server)}?database={crm.pk}"
    assert path in root.get(f"/admin/jobs/database/{crm.pk}/overview/").content.decode()
    form = fields(root.get(path))
    assert (form["source_database"], form["database"], form["mode"]) == ("crm", str(crm.pk), "new")


def test_recovery_points_beyond_the_page_limit_are_found_by_searching_the_table_name(
    root: Client, server: PitrServer
) -> None:
    add_point(server)
    for number in range(MAX_POINTS):
        add_point(server, 9 + number / 100, table_name="staging", kind="truncate")
    assert "public.orders" not in text(root.get(url("server", server)))
    for search in ("ORDERS", "public.ord"):
        page = text(root.get(url("server", server), {"q": search, "period": "nonsense"}))
        assert ("DROP TABLE public.orders" in page, "staging" in page) == (True, False)
    assert "No recovery point matches" in text(
        root.get(url("server", server), {"q": "\0%", "period": "hour"})
    )


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        ({}, ("shop", "existing", "public.orders", "")),
        ({"table_name": 'Or*"ders'}, ("shop", "existing", 'public."Or*""ders"', "")),
        ({"database_name": "crm"}, ("crm", "existing", "public.orders", "crm")),
        ({"table_name": ""}, ("shop", "new", "", "")),
        ({"kind": "drop_database", "relation_oid": 0, "table_name": ""}, ("shop", "new", "", "shop")),
    ],
    ids=["table", "quoted table", "unregistered database", "unknown table", "dropped database"],
)
def test_recovery_form_defaults_to_the_affected_table_or_else_a_new_database(
    root: Client, server: PitrServer, columns: dict[str, Any], expected: tuple[str, ...]
) -> None:
    form = open_form(root, server, add_point(server, **columns))
    assert tuple(form[name] for name in ("source_database", "mode", "tables", "name")) == expected
    assert form["database"] == str(server.database_id)


def test_recovery_form_preselects_all_tables_truncated_by_the_same_statement(
    root: Client, server: PitrServer
) -> None:
    point = add_point(server, kind="truncate")
    add_point(server, kind="truncate", table_name="items", relation_oid=16500)
    add_point(server, 8.6, table_name="later")
    assert open_form(root, server, point)["tables"] == "public.orders\npublic.items"


def test_recovery_into_a_live_database_is_queued_only_after_its_name_is_typed(
    root: Client, server: PitrServer
) -> None:
    page = review(root, server, add_point(server))
    assert "pgbr recovers public.orders in shop" in text(page)
    assert fields(submit(root, page, step="edit"))["tables"] == "public.orders"
    wrong = submit(root, page, step="go", word="live")
    assert (wrong.status_code, QueuedJob.objects.count()) == (400, 0)
    started = submit(root, wrong, step="go", word="shop")
    job = QueuedJob.objects.get()
    assert started["Location"] == f"/admin/jobs/restorejob/{job.pk}/change/"
    assert (job.payload["mode"], job.payload["target_name"]) == ("existing", "shop")
    assert job.payload["flags"]["tables"] == ["public.orders"]
    for path in (url("server", server), "/admin/jobs/activityevent/", "/admin/jobs/all/"):
        assert "Recovery of public.orders into shop" in text(root.get(path)), path


def test_recovery_form_passes_the_create_missing_roles_option_to_the_job(
    root: Client, server: PitrServer
) -> None:
    page = review(root, server, add_point(server), missing_roles="create")
    submit(root, page, step="go", word="shop")
    assert QueuedJob.objects.get().payload["flags"]["missing_roles"] == "create"


def test_recovery_form_warns_when_a_database_is_replaced_with_anothers_data(
    root: Client, server: PitrServer
) -> None:
    page = text(review(root, server, add_point(server), mode="replace", source_database="crm"))
    assert "The whole database shop is replaced with the contents of crm" in page
    assert 'The data comes from "crm", but is written to "shop"' in page
    assert ("Type shop to confirm" in page, "`--" in page) == (True, False)


def test_recovery_form_does_not_start_a_recovery_with_a_preflight_blocker(
    root: Client, server: PitrServer
) -> None:
    page = review(root, server, add_point(server), mode="new", name="shop", step="go")
    assert (page.status_code, QueuedJob.objects.count()) == (400, 0)
    assert "The recovery cannot start" in text(page)
    assert 'value="go"' not in page.content.decode()


def test_recovery_form_advises_an_empty_database_without_createdb_and_accepts_it(
    root: Client, server: PitrServer, source: TestServer
) -> None:
    source.execute(sql.SQL("CREATE ROLE plain LOGIN PASSWORD 'secret'"))
    plain = re.sub("//.*@", "//plain:secret@", source.url(sources.SHOP))
    database = register(server.user, "plain", plain, by=server.user)
    point = add_point(server, kind="drop_database", relation_oid=0, table_name="", database_name="lost")
    choice = "The whole database, into an existing empty one"
    page = review(root, server, point, database=str(database.pk))
    assert f"restore into it with “Scope: {choice}”." in text(page)
    assert choice in text(submit(root, page, step="edit"))

    source.execute(sql.SQL("CREATE DATABASE lost OWNER plain"))
    page = submit(root, page, step="check", mode="empty")
    assert "The empty database lost receives the contents of lost" in text(page)
    assert submit(root, page, step="go").status_code == 302
    assert QueuedJob.objects.get().payload["mode"] == "empty"


def test_recovery_job_page_shows_times_in_the_browsers_time_zone(root: Client, server: PitrServer) -> None:
    submit(root, review(root, server, add_point(server)), step="go", word="shop")
    row = RestoreJob.objects.get()
    recovery = (row.recovery or {}) | {"last_commit_at": day(8.4).isoformat()}
    RestoreJob.objects.update(status="completed", recovery=recovery)
    root.cookies["pgbr_zone"] = "Asia/Tokyo"
    page = text(root.get(f"/admin/jobs/restorejob/{row.pk}/change/"))
    assert f"just before DROP TABLE public.orders at {day(8.5).astimezone(TOKYO):%F %T} JST" in page
    assert f"Last commit recovered{day(8.4).astimezone(TOKYO):%F %T} JST" in page


def test_recovery_form_parses_and_shows_the_target_time_in_the_users_time_zone(
    root: Client, server: PitrServer
) -> None:
    root.cookies["pgbr_zone"] = "Asia/Tokyo"
    local = day(8).astimezone(TOKYO)
    form = fields(root.get(url("recover", server), {"at": day(8 - 1e-6).isoformat()}))
    assert (form["at"], form["timezone"], form["mode"]) == (f"{local:%F %T}", "Asia/Tokyo", "new")
    page = review(root, server, at=form["at"])
    assert f"{local:%F %T} JST (Asia/Tokyo, or {day(8):%F %T} UTC)" in text(page)
    assert submit(root, page, step="go").status_code == 302
    payload = QueuedJob.objects.get().payload
    assert (payload["mode"], payload["target_name"]) == ("new", f"shop_{local:%Y_%m_%d_%H%M%S}")
    assert RestoreJob.objects.filter(recovery__at=day(8).isoformat()).exists()


def test_relative_recovery_time_is_fixed_to_an_absolute_time_before_confirmation(
    root: Client, server: PitrServer
) -> None:
    page = review(root, server, at="22 days ago")
    assert fields(submit(root, page, step="check"))["at"] == fields(page)["at"] != "22 days ago"


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"at": f"{day(5):%F %T}"}, "is outside the recovery window"),
        ({"at": "teatime"}, "is not a date with a time"),
        ({"timezone": "Mars/Base"}, "Time zone:"),
        ({"mode": "existing"}, "Enter at least one table"),
        ({"mode": "existing", "tables": '"open'}, "Correct the following errors"),
        ({"name": "x" * 64}, "1 to 63 bytes"),
        ({"database": "nonsense"}, "Database:"),
        ({"private_key": "nonsense"}, "Private key"),
    ],
    ids=[
        "outside the window",
        "not a time",
        "unknown time zone",
        "no table",
        "unclosed quote",
        "long name",
        "unknown database",
        "invalid key",
    ],
)
def test_recovery_form_refuses_invalid_input_and_queues_no_job(
    root: Client, server: PitrServer, changes: dict[str, str], message: str
) -> None:
    page = review(root, server, **{"at": f"{day(8):%F %T}", "step": "go", **changes})
    assert (page.status_code, QueuedJob.objects.count()) == (400, 0)
    assert message in text(page)


def test_recovery_form_redirects_for_an_unknown_point_and_ignores_an_invalid_time(
    root: Client, server: PitrServer
) -> None:
    for before in ("1-FF-1", "\0", "9" * 5000):
        assert root.get(url("recover", server), {"before": before})["Location"] == url("server", server)
    for at in ("0001-01-01T00:00:00+14:00", "2026-13-45T00:00:00Z"):
        assert fields(root.get(url("recover", server), {"at": at}))["at"] == ""


def test_private_key_from_the_recovery_form_reaches_the_job_but_is_never_rendered(
    root: Client, server: PitrServer
) -> None:
    key, point = age.generate_key(), add_point(server)
    assert "private_key" not in open_form(root, server, point)
    WalFile.objects.update(recipients=[age.public_key(key)])
    refused = review(root, server, point)
    assert refused.status_code == 400
    assert "--key-file" not in text(refused)
    page = submit(root, refused, step="check", private_key=key)
    for shown in (page, submit(root, page, step="edit")):
        assert key not in shown.content.decode()
    assert submit(root, page, step="go", word="shop").status_code == 302
    assert decrypt(QueuedJob.objects.get().sealed_key, "The key") == key


def test_pitr_pages_escape_html_in_table_server_and_slot_names(root: Client, server: PitrServer) -> None:
    point = add_point(server, schema_name=TEXT, table_name=TEXT)
    PitrServer.objects.update(name=TEXT[:100], error=TEXT, slot_name=TEXT[:63])
    paths = [url(view, server) for view in ("server", "settings", "disable")]
    paths += [f"{url('recover', server)}?before={point.public_id}", reverse("pitr-list")]
    for path in (*paths, f"/admin/jobs/database/{server.database_id}/overview/"):
        page = root.get(path).content.decode()
        assert (MARK in page, injected_markup(page)) == (True, []), path


def test_pitr_settings_form_saves_valid_values_and_reports_errors_per_field(
    root: Client, server: PitrServer
) -> None:
    page = root.get(url("settings", server))
    for changes in ({"base_backup_cron": "often"}, {"max_retained_bytes": "1 MB"}, {"keep_days": "0"}):
        refused = submit(root, page, **changes)
        assert list(refused.context["form"].errors) == list(changes)
    assert submit(root, page, keep_days="14", drill_cron="").status_code == 302
    changed = PitrServer.objects.get()
    assert (changed.keep_days, changed.drill_cron) == (14, "")
    assert changed.max_retained_bytes == server.max_retained_bytes


def test_the_buttons_queue_a_base_backup_and_a_drill(root: Client, server: PitrServer) -> None:
    PitrServer.objects.update(slot_exists=True)
    for view, queue in (("base-backup", "backup"), ("drill", "restore")):
        location = root.post(url(view, server))["Location"]
        assert location == f"/admin/jobs/{queue}job/{QueuedJob.objects.get(queue=queue).pk}/change/"
    assert re.search(r"Base backup .queued", text(root.get(url("server", server))))
    assert "Recovery drill of main" in text(root.get("/admin/jobs/all/"))


def test_a_slot_that_cannot_be_dropped_is_shown_with_its_sql(root: Client, server: PitrServer) -> None:
    PitrServer.objects.update(slot_exists=True)
    Database.objects.update(sealed_url=encrypt(f"postgresql://app@127.0.0.1:{free_port()}/shop"))
    assert root.post(url("disable", server), {"word": "wrong"}).status_code == 400
    assert "Disable it first" in text(root.post(url("delete", server), {"word": "main"}))
    page = text(root.post(url("disable", server), {"word": "main"}, follow=True))
    assert f"SELECT pg_drop_replication_slot('{server.slot_name}');" in page
    assert "Recover to a time" in page
    assert "pg_drop_replication_slot" in text(root.post(url("disable", server), follow=True))
    root.post(url("disable", server), {"slot_dropped": "yes"})
    assert not PitrServer.objects.get().slot_exists


def test_pages_list_an_imported_pitr_server_offer_its_recovery_and_delete_it(
    root: Client, server: PitrServer
) -> None:
    PitrServer.objects.update(enabled=False, database=None)
    assert "None" not in text(root.get(reverse("pitr-list")))
    assert re.search(rf"main {server.address} .disabled {day(1.5):%F}", text(root.get(reverse("pitr-list"))))
    assert open_form(root, server, add_point(server))["database"] == str(server.database_id)
    assert list(root.get(url("settings", server)).context["form"].fields) == ["recovery_settings"]
    assert root.post(url("delete", server), {"word": "main"})["Location"] == reverse("pitr-list")
    assert not BackupJob.objects.filter(trashed_at=None).exists()


def test_enable_pitr_page_shows_the_fix_for_each_blocker_and_then_enables_it(
    root: Client, source: TestServer, shop: Database
) -> None:
    path = reverse("pitr-enable", args=[shop.pk])
    assert path in root.get(f"/admin/jobs/database/{shop.pk}/overview/").content.decode()
    source.execute(sql.SQL("ALTER ROLE app NOREPLICATION"))
    sources.configure(source, max_slot_wal_keep_size="-1")
    refused = submit(root, root.get(path), step="go")
    assert (refused.status_code, PitrServer.objects.count()) == (400, 0)
    assert "<code>ALTER ROLE app REPLICATION;</code>" in refused.content.decode()
    assert "ALTER SYSTEM SET max_slot_wal_keep_size" in text(refused)
    source.execute(sql.SQL("ALTER ROLE app REPLICATION"))
    checked = submit(root, refused, step="check", allow_unlimited_wal="on", keep_days="3")
    assert (checked.status_code, PitrServer.objects.count()) == (200, 0)
    location = submit(root, checked, step="go")["Location"]
    server = PitrServer.objects.get(enabled=True, slot_exists=True, keep_days=3)
    assert location == root.get(path)["Location"] == url("server", server)
    assert "Nothing can be recovered yet" in text(root.get(location))
    assert "the slot was dropped" in text(root.post(url("disable", server), {"word": "shop"}, follow=True))


def test_pages_warn_of_unlogged_tables_unless_there_were_none(root: Client, server: PitrServer) -> None:
    def warned() -> list[bool]:
        pages = (review(root, server, point), root.get("/admin/"))
        return ["unlogged tables" in text(page).lower() for page in pages]

    point = add_point(server)
    PitrServer.objects.update(caught_up_at=day(10))
    assert warned() == [True, True]
    CatalogNames.objects.create(server=server, database_oid=1, database_name="shop")
    for name, since, expected in (
        ("shop", 8, [False, False]),
        ("shop", 9, [True, False]),
        ("old", 8, [True, True]),
    ):
        CatalogNames.objects.update(relations={"logged_since": {name: day(since).isoformat()}})
        assert warned() == expected, (name, since)


def test_wal_limits_are_shown_as_they_were_set(root: Client, server: PitrServer, source: TestServer) -> None:
    assert "limit: 10 GiB" in text(root.get(url("server", server)))
    form = root.get(url("settings", server))
    assert fields(form)["max_retained_bytes"] == "10 GiB"
    PitrServer.objects.update(enabled=False)
    for setting in ("1536MB", "10GB"):
        sources.configure(source, max_slot_wal_keep_size=setting)
        assert f"keeps at most {setting} of WAL" in text(root.get(url("enable", server)))


def test_recovery_of_a_database_that_the_server_is_not_known_to_have_had_stops_at_the_confirmation(
    root: Client, server: PitrServer
) -> None:
    CatalogNames.objects.create(server=server, database_oid=99999, database_name="crm")
    page = review(root, server, at=f"{day(8):%F %T}", source_database="crn")
    assert submit(root, page, step="go").status_code == 400
    assert re.search(r'no database "crn".* crm', text(page))
    assert submit(root, page, step="go", accept="unknown-source").status_code == 302
    known = review(root, server, at=f"{day(8):%F %T}", source_database="crm")
    assert submit(root, known, step="go").status_code == 302


def test_error_about_the_window_is_in_the_viewers_time_zone(root: Client, server: PitrServer) -> None:
    root.cookies["pgbr_zone"] = "Asia/Tokyo"
    typed = f"{day(5).astimezone(TOKYO):%F %T}.250000"
    page = text(review(root, server, at=typed, timezone="Asia/Tokyo"))
    assert f"{typed} JST is outside the recovery window" in page
    [start] = re.findall(r"Choose a time from (.*? JST) to", page)
    assert "outside the recovery window" not in text(review(root, server, at=start, timezone="Asia/Tokyo"))


def test_breadcrumbs_do_not_present_the_server_as_a_database(root: Client, server: PitrServer) -> None:
    assert f"› Server {server.address} › Recover" in text(root.get(url("recover", server)))  # noqa: RUF001
