"""The Overview page: visibility, filters, size and number of queries."""

from __future__ import annotations

import gzip
import uuid
from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext

from jobs.access.roles import Role, set_role
from jobs.models import BackupJob, Database, MigrationJob, QueuedJob, RestoreJob
from tests.dashboard.pages.conftest import Belongings, browser
from tests.dashboard.pages.overview.conftest import MakeDatabase, MakePlan, MakeRun
from tests.schedules.conftest import ago

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@pytest.fixture
def run_now(user: User) -> Callable[..., BackupJob]:
    def make(name: str = "shop", owner: User = user, **progress: Any) -> BackupJob:
        job = BackupJob.objects.create(
            user=owner, database_name=name, status="running", started_at=ago(minutes=2), progress=progress
        )
        QueuedJob.objects.create(
            id=job.pk, user=owner, queue="backup", status="active", claim_id=uuid.uuid4(), locked_by="w",
            heartbeat_at=ago(seconds=1),
        )  # fmt: skip
        return job

    return make


def page(client: Client, address: str = "/admin/") -> str:
    answer = client.get(address)
    assert answer.status_code == 200
    return answer.content.decode()


def names(client: Client, address: str) -> list[str]:
    shown: Any = client.get(address).context
    return [line.row.database.name for line in shown["lines"]]


def test_overview_shows_running_jobs_with_their_progress(
    client: Client, run_now: Callable[..., BackupJob]
) -> None:
    job = run_now(
        share=0.42, bytes=91_000_000, rate=21_000_000, eta=95, table="public.orders", phase="dumping"
    )
    for address in ("/admin/", "/live/now/"):
        text = page(client, address)
        for words in (f'data-job="{job.pk}"', "42 %", "public.orders", "21.0 MB/s", "1m 35s", "1 running"):
            assert words in text, (address, words)
    assert "data-live-poll" not in page(client)


def test_overview_is_gzipped_if_the_client_accepts_it(client: Client, new_database: MakeDatabase) -> None:
    new_database("shop")
    answer = client.get("/admin/", headers={"Accept-Encoding": "gzip, deflate, br"})
    assert answer.headers["Content-Encoding"] == "gzip"
    assert "Accept-Encoding" in answer.headers["Vary"]
    text = gzip.decompress(answer.content).decode()
    assert "shop" in text
    assert len(answer.content) < len(text) / 3
    assert "Content-Encoding" not in client.get("/admin/").headers


def test_live_update_endpoint_returns_only_the_running_jobs_fragment(
    client: Client, run_now: Callable[..., BackupJob]
) -> None:
    run_now(share=0.5)
    region = page(client, "/live/now/").strip()
    assert region.startswith("<section")
    assert region.count("data-live=") == 1
    assert 'data-live-src="/live/now/"' in region
    assert "<html" not in region


def test_only_a_superuser_sees_other_users_running_jobs_on_the_overview(
    client: Client, other_user: User, superuser: User, run_now: Callable[..., BackupJob]
) -> None:
    assert "data-live-poll" in page(browser(superuser)), "no event tells of one that begins"
    run_now("theirs", owner=other_user)
    for address in ("/admin/", "/live/now/"):
        assert "theirs" not in page(client, address)
        text = page(browser(superuser), address)
        assert "theirs" in text
        assert f"backup of {other_user.username}" in text
        assert "data-live-poll" in text


def test_overview_and_its_live_fragment_redirect_anonymous_users_to_the_login() -> None:
    for address in ("/live/now/", "/admin/"):
        assert "/login/" in Client().get(address).headers["Location"]
    assert Client().post("/live/now/").status_code == 405


def test_idle_overview_shows_the_next_scheduled_backup(
    client: Client, new_database: MakeDatabase, new_plan: MakePlan
) -> None:
    assert "No jobs are running or queued.</p>" in page(client)
    new_plan(new_database("shop"))
    assert "No jobs are running or queued. Next: <a" in page(client)


def test_overview_pages_databases_by_25_and_keeps_filters_in_page_links(
    client: Client, new_database: MakeDatabase
) -> None:
    for number in range(30):
        new_database(f"db {number:02}")
    assert len(names(client, "/admin/")) == 25
    assert names(client, "/admin/?page=2") == [f"db {number}" for number in range(25, 30)]
    assert names(client, "/admin/?page=99") == names(client, "/admin/?page=2")
    assert names(client, "/admin/?page=x") == names(client, "/admin/")
    text = page(client, "/admin/?state=never&q=db&days=90")
    assert 'href="?state=never&amp;q=db&amp;days=90&amp;page=2#databases"' in text
    assert names(client, "/admin/?q=DB+1") == [f"db {number}" for number in range(10, 20)]


def test_overview_filter_without_matches_says_so_and_offers_to_show_all(
    client: Client, new_database: MakeDatabase
) -> None:
    new_database("shop")
    assert "No database matches “nowhere”." in page(client, "/admin/?q=nowhere")
    text = page(client, "/admin/?state=failing")
    assert "No database has the status “Failing”." in text
    assert "Show all 1" in text
    assert page(client, "/admin/?q=%00shop")


@pytest.mark.parametrize(
    ("role", "backs_up", "adds"), [(Role.VIEWER, 0, 0), (Role.OPERATOR, 1, 0), (Role.ADMIN, 1, 1)]
)
def test_overview_shows_only_the_buttons_that_the_users_role_allows(
    user: User, new_database: MakeDatabase, new_run: MakeRun, role: Role, backs_up: int, adds: int
) -> None:
    new_run(new_database("shop"))
    set_role(user, role)
    text = page(browser(User.objects.get(pk=user.pk)))
    assert text.count(">Back up now<") == text.count(">Restore …<") == backs_up
    assert text.count(">Add database<") == adds


def test_overview_lists_finished_jobs_of_all_kinds_newest_first(client: Client, user: User) -> None:
    ended = {"user": user, "started_at": ago(hours=5)}
    BackupJob.objects.create(
        database_name="b", status="failed", completed_at=ago(hours=3), error="disk full", **ended
    )
    RestoreJob.objects.create(database_name="r", status="completed", completed_at=ago(hours=1), **ended)
    MigrationJob.objects.create(
        source_database_name="m", status="cancelled", completed_at=ago(hours=2), **ended
    )
    shown: Any = client.get("/admin/").context
    assert [line.name for line in shown["latest"]] == ["r", "m → a URL", "b"]
    assert "disk full" in page(client)


def test_overview_shows_a_superuser_each_databases_owner_and_others_only_their_own(
    ada: Belongings, eve: Belongings, root: Client
) -> None:
    text = page(root)
    assert f'{ada.database.name}</a> <span class="quiet-text">of ada</span>' in text
    assert f'{eve.database.name}</a> <span class="quiet-text">of eve</span>' in text
    assert ada.database.name not in page(eve.client)
    assert str(ada.backup.pk) not in page(eve.client)


MOST_BYTES = 5700  # Per row. The 30 day links with their titles take three quarters of it.


def test_overview_html_per_database_row_stays_within_its_size_budget(
    client: Client, new_database: MakeDatabase, new_run: MakeRun
) -> None:
    """Pages are fetched again whenever a job begins or ends, by everybody who looks at one."""

    def add(numbers: range) -> int:
        for number in numbers:
            database = new_database(f"db {number}")
            for status, days in (("completed", 2), ("failed", 1), ("completed", 1)):
                new_run(database, status, at=ago(days=days), error="disk full")
        return len(page(client, "/admin/?state=good").encode())

    few = add(range(5))
    assert (add(range(5, 25)) - few) / 20 < MOST_BYTES


def queries_of(client: Client, address: str) -> int:
    client.get(address)
    with CaptureQueriesContext(connection) as seen:
        client.get(address)
    return len(seen)


@pytest.mark.parametrize("address", ["/admin/", "/live/now/"])
def test_fifty_databases_take_no_more_queries_than_one(
    user: User,
    superuser: User,
    new_database: MakeDatabase,
    new_run: MakeRun,
    new_plan: MakePlan,
    run_now: Callable[..., BackupJob],
    address: str,
) -> None:
    def add(number: int) -> None:
        database = new_database(f"db {number}")
        new_run(database)
        new_plan(database)

    add(0)
    run_now("db 0")
    clients = [browser(user), browser(superuser)]
    before = [queries_of(client, address) for client in clients]
    for number in range(1, 50):
        add(number)
        if number < 20:
            run_now(f"db {number}")
            new_run(Database.objects.get(name="db 0"), at=ago(days=number))
    assert [queries_of(client, address) for client in clients] == before
    assert max(before) < 42
