"""Pages that show the same fact about point-in-time recovery agree on it."""

import pytest
from django.urls import reverse
from django.utils import timezone

from jobs.models import RestoreJob
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recorded import recorded_server

pytestmark = pytest.mark.django_db


def test_the_report_counts_a_servers_drill_for_its_databases_only(superuser, make_database):
    shop = make_database("postgresql://app@db.example.test/shop")
    make_database("postgresql://app@other.example.test/blog", name="blog")
    server = recorded_server(superuser, address="db.example.test:5432")
    RestoreJob.objects.create(
        user=superuser, mode="drill", database_name=server.name, recovery={"server_id": str(server.pk)},
        status="completed", proof="proven", completed_at=timezone.now(),
    )  # fmt: skip

    page = browser(superuser).get(reverse("report")).text
    assert page.count('"Drills">Whole server: 1 passed') == 1
    assert page.count('"Drills">None') == 1
    assert "Whole server" not in browser(shop.user).get(reverse("report")).text


def test_the_servers_lower_limit_on_the_slot_is_shown_and_warned_of(superuser):
    settings = {"max_slot_wal_keep_size": "1024"}
    server = recorded_server(superuser, source_settings=settings, retained_bytes=900 * 2**20)

    page = browser(superuser).get(reverse("pitr-server", args=[server.pk])).text
    assert "The server's limit: 1 GiB" in page
    assert "Above 1 GiB, the server invalidates the slot" in page


def test_the_overviews_filter_and_rows_have_one_name_for_a_missing_dump(superuser, make_database):
    make_database("postgresql://app@db.example.test/shop")
    recorded_server(superuser, address="db.example.test:5432")

    page = browser(superuser).get("/admin/?state=never").text
    assert page.count("No dump<") == 2
