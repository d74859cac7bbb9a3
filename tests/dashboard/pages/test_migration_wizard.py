"""The migration form. A URL that was entered is never sent back to the browser."""

from __future__ import annotations

from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from dashboard.pages.common import secret_inputs
from jobs.access.secrets import decrypt
from jobs.models import MigrationJob, QueuedJob
from tests import servers
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.forms import Form
from tests.dashboard.pages.shop import MAJOR, Shop, make

pytestmark = pytest.mark.slow

ADD = "/admin/jobs/migrationjob/add/"


@pytest.fixture
def shop(ada: Belongings) -> Shop:
    return make(ada)


def page_of(client: Client, url: str, data: dict[str, Any] | None = None) -> str:
    response = client.get(url) if data is None else client.post(url, data)
    page = str(response.content.decode())
    assert servers.PASSWORDS[servers.SUPERUSER] not in page
    assert "super%20" not in page
    return page


def filled(shop: Shop, **changed: Any) -> dict[str, Any]:
    """From the registered database into a new one at a URL."""
    form = Form(page_of(shop.client, f"{ADD}?source={shop.database.pk}"))
    usual = {"target__url": shop.url, "target__mode": "new", "target__name": "moved"}
    return form.sent("check", **usual | changed)


def test_migration_form_preselects_the_source_database_from_the_link(shop: Shop) -> None:
    sent = Form(page_of(shop.client, f"{ADD}?source={shop.database.pk}")).sent()
    assert (sent["source-database"], sent["target-database"]) == ([str(shop.database.pk)], [""])
    assert f"{ADD}?source={shop.database.pk}" in page_of(
        shop.client, reverse("admin:jobs_database_overview", args=[shop.database.pk])
    )
    assert Form(page_of(shop.client, f"{ADD}?mode=new")).values["target-mode"] == ["new"]


def test_migration_url_survives_the_checks_and_is_stored_encrypted_and_never_shown(shop: Shop) -> None:
    page = page_of(shop.client, ADD, filled(shop))
    assert "badge-stop" not in page
    assert f"postgres:••••@127.0.0.1:{shop.server.port}" in page
    form = Form(page)
    assert form.values["target-url"] == [""]
    response = shop.client.post(ADD, form.sent("go"))
    (job,) = shop.jobs("migration")
    assert response.headers["Location"] == f"/admin/jobs/migrationjob/{job.pk}/change/"
    row = MigrationJob.objects.get(pk=job.pk)
    assert decrypt(row.target_sealed_url, "it") == shop.url
    assert (row.mode, row.target_name, row.source_database) == ("new", "moved", shop.database)
    for url in (f"/admin/jobs/migrationjob/{job.pk}/change/", "/admin/jobs/migrationjob/",
                f"/admin/jobs/queuedjob/{job.pk}/change/", f"{ADD}?like={job.pk}", "/admin/"):  # fmt: skip
        page_of(shop.client, url)


def test_migration_form_accepts_a_url_pasted_from_an_env_file(shop: Shop) -> None:
    page = page_of(shop.client, ADD, filled(shop, target__url=f'DATABASE_URL="{shop.url}"'))
    assert f"postgres:••••@127.0.0.1:{shop.server.port}" in page


def test_migration_url_saved_in_a_session_cannot_be_used_by_another_user(shop: Shop, eve: Belongings) -> None:
    sent = Form(page_of(shop.client, ADD, filled(shop))).sent("check", source__database=str(eve.database.pk))
    assert sent["target-kept"] != [""]
    response = eve.client.post(ADD, sent)
    assert response.status_code == 400
    assert "Select a database or enter a URL." in response.content.decode()


def test_migration_form_can_be_prefilled_from_an_earlier_migration(shop: Shop) -> None:
    shop.client.post(ADD, Form(page_of(shop.client, ADD, filled(shop, dump__exclude_tables="a"))).sent("go"))
    row = MigrationJob.objects.get()
    form = Form(page_of(shop.client, f"{ADD}?like={row.pk}"))
    assert form.values["dump-exclude_tables"] == ["a"]
    assert form.values["target-name"] == ["moved"]
    changed = Form(page_of(shop.client, ADD, form.sent("check", target__name="again")))
    shop.client.post(ADD, changed.sent("go"))
    again = MigrationJob.objects.exclude(pk=row.pk).get()
    assert decrypt(again.target_sealed_url, "it") == shop.url
    assert again.flags == row.flags


def test_migration_that_replaces_a_database_requires_typing_its_name(shop: Shop) -> None:
    other = servers.get(MAJOR).superuser_url("postgres")
    sent = filled(shop, source__database="", source__url=other, target__mode="", target__name="")
    refused = page_of(shop.client, ADD, sent)
    assert "The source creates no tables" in refused
    assert ("step", "go") not in Form(refused).buttons
    sent = Form(refused).sent("check", target__mode="replace")
    page = page_of(shop.client, ADD, sent)
    form = Form(page)
    assert "3 tables will be removed" in page
    assert "Büro.&lt;b&gt;bold&lt;/b&gt;, Büro.sel&quot;ect.*, public.items" in page
    assert shop.client.post(ADD, form.sent("go", word="x")).status_code == 400
    assert shop.jobs("migration") == []
    shop.client.post(ADD, form.sent("go", word=shop.name))
    assert [job.payload["target_name"] for job in shop.jobs("migration")] == [shop.name]


def test_the_check_leaves_the_mode_on_automatic(shop: Shop) -> None:
    form = Form(page_of(shop.client, ADD, filled(shop, target__mode="")))
    assert form.values["target-mode"] == [""]
    shop.client.post(ADD, form.sent("go"))
    assert MigrationJob.objects.get().mode == "new"


def test_a_schema_only_migration_is_not_described_as_everything(shop: Shop) -> None:
    assert "the whole database" in page_of(shop.client, ADD, filled(shop))
    assert "the whole database" not in page_of(shop.client, ADD, filled(shop, dump__schema_only="on"))
    with_options = filled(shop, dump__schema_only="on", no_owner="on")
    assert "<dd>schema only</dd>" in page_of(shop.client, ADD, with_options)


def test_migration_of_a_database_onto_itself_is_refused(shop: Shop) -> None:
    page = page_of(shop.client, ADD, filled(shop, target__mode="replace", target__name=""))
    assert "are the same database" in page
    assert ("step", "go") not in Form(page).buttons


REFUSED: tuple[tuple[dict[str, Any], str], ...] = (
    ({"target__url": "mysql://a:hunter2@b/c"}, "postgresql://"),
    ({"target__url": ""}, "Select a database or enter a URL."),
    ({"source__url": "postgresql://a:hunter2@c/d"}, "not both"),
    ({"dump__data_only": "on", "dump__schema_only": "on"}, "cannot be used together"),
)


def test_migration_form_refuses_invalid_urls_and_conflicting_options(shop: Shop) -> None:
    sent = filled(shop)
    for changed, reason in REFUSED:
        fields = {name.replace("__", "-"): value for name, value in changed.items()}
        response = shop.client.post(ADD, sent | fields)
        page = response.content.decode()
        assert response.status_code == 400, changed
        assert reason in page, changed
        assert "hunter2" not in page
    assert QueuedJob.objects.filter(queue="migration").count() == 0


def test_session_keeps_only_the_latest_entered_urls_and_encrypts_them(shop: Shop, rf: Any) -> None:
    request = rf.get("/")
    request.session = {}
    names = [secret_inputs.store_secret(request, f"postgresql://a:b@c/{number}") for number in range(9)]
    assert secret_inputs.load_secret(request, names[-1]).endswith("/8")
    assert secret_inputs.load_secret(request, names[0]) == ""
    assert len(request.session[secret_inputs.SESSION_KEY]) == secret_inputs.MAX_SECRETS
    assert "postgresql" not in str(request.session)
    secret_inputs.clear_secrets(request)
    assert secret_inputs.load_secret(request, names[-1]) == ""


def test_migration_form_expands_advanced_for_an_error_or_a_non_default_value(shop: Shop) -> None:
    opened = 'id="advanced" open'
    assert opened not in page_of(shop.client, ADD)
    incomplete = filled(shop, target__url="")  # An error outside Advanced, so that no check runs.
    assert opened not in page_of(shop.client, ADD, incomplete)
    for changed in (
        {"target-way": "staged"}, {"target-way": "sideways"}, {"dump-exclude_tables": "a"},
        {"no_owner": "on"}, {"analyze": ""}, {"jobs": "many"},
    ):  # fmt: skip
        assert opened in page_of(shop.client, ADD, incomplete | changed), changed
    earlier = MigrationJob.objects.create(user=shop.user, flags={"restore": {"keep_days": 0}})
    assert opened in page_of(shop.client, f"{ADD}?like={earlier.pk}")


def test_migration_form_does_not_default_to_the_maintenance_database(shop: Shop) -> None:
    target = {"target__url": shop.server.superuser_url("postgres"), "target__mode": "", "target__name": ""}
    shop.client.post(ADD, Form(page_of(shop.client, ADD, filled(shop, **target))).sent("go", word="postgres"))
    row = MigrationJob.objects.get()
    assert row.mode == "new"
    assert row.target_name.startswith(shop.name.replace(" ", "_"))
    named = shop.client.post(ADD, filled(shop, **target | {"target__name": "postgres"}))
    assert named.context["preflight"].word == "postgres"
