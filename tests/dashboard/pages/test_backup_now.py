from __future__ import annotations

from typing import Any

import pytest
from django.utils import timezone

from dashboard.pages.backups.forms import BackupForm
from dashboard.pages.common.option_form import initial_values
from jobs.backup.enqueue import DOUBLE_CLICK_WINDOW
from jobs.connections.conninfo import save_server_facts
from jobs.models import BackupJob, QueuedJob
from jobs.queue.claim import claim
from jobs.services import backup_at_once
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.options import FIELDS, PRESETS
from tests.at_once import at_once as simultaneously
from tests.dashboard.pages.conftest import PASSWORD, Belongings, stored_backup

pytestmark = pytest.mark.slow

DEFAULT = {"format": "custom", "jobs": "1", "lock_wait_timeout": "60"}


def queued(ada: Belongings) -> list[QueuedJob]:
    return list(QueuedJob.objects.exclude(pk=ada.waiting.pk).order_by("created_at"))


def url_of(ada: Belongings) -> str:
    return f"/admin/jobs/database/{ada.database.pk}/backup/"


def test_backup_form_offers_every_option_with_only_the_first_group_open(ada: Belongings) -> None:
    response = ada.client.get(url_of(ada))
    for field in FIELDS:
        assert f'name="{field.name}"' in response.content.decode(), field.name
    groups = list(response.context["form"].groups())
    assert [group.is_open for group in groups] == [True, False, False, False]


def test_submitting_the_default_backup_form_queues_a_full_backup(ada: Belongings) -> None:
    response = ada.client.post(url_of(ada), DEFAULT, follow=True)
    (job,) = queued(ada)
    assert job.payload["flags"] == {}
    assert job.user == ada.user
    page = response.content.decode()
    assert "queued</span>" in page
    assert response.redirect_chain[0][0] == f"/admin/jobs/backupjob/{job.pk}/change/"


def test_backup_form_options_reach_the_job_payload(ada: Belongings) -> None:
    given: dict[str, Any] = {
        "format": "directory", "jobs": "4", "compress": "gzip:9", "large_objects": "no", "no_owner": "on",
        "exclude_tables": "public.logs\r\n\r\n  audit.*  ", "section": ["pre-data", "data"],
        "lock_wait_timeout": "0", "storage": str(ada.storage.pk),
    }  # fmt: skip
    ada.client.post(url_of(ada), given)
    (job,) = queued(ada)
    assert job.payload["storage_id"] == str(ada.storage.pk)
    assert job.payload["flags"] == {
        "format": "directory", "jobs": 4, "compress": "gzip:9", "large_objects": False, "no_owner": True,
        "exclude_tables": ["public.logs", "audit.*"], "section": ["pre-data", "data"], "lock_wait_timeout": 0,
    }  # fmt: skip


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"jobs": "4"}, "requires the directory format. Use “Format: directory”."),
        ({"data_only": "on", "schema_only": "on"}, "cannot be used together"),
        ({"compress": "bzip2"}, "bzip2"),
        ({"format": "tape"}, "Select a valid choice"),
        ({"jobs": "1000"}, "less than or equal to 64"),
    ],
)
def test_backup_form_refuses_invalid_or_conflicting_options(
    ada: Belongings, changed: dict[str, Any], reason: str
) -> None:
    response = ada.client.post(url_of(ada), DEFAULT | changed)
    assert response.status_code == 400
    assert reason in response.content.decode()
    assert queued(ada) == []


def test_backup_form_expands_an_option_group_that_has_a_value(ada: Belongings) -> None:
    form = BackupForm([ada.database], initial={"no_comments": True})
    assert [group.title for group in form.groups() if group.is_open] == ["", "Advanced"]


def test_backup_form_prefilled_from_an_earlier_backup_yields_the_same_options(ada: Belongings) -> None:
    flags = {"format": "plain", "large_objects": True, "tables": ["a.b", "c.d"], "section": ["data"]}
    earlier = stored_backup(ada.database, ada.storage, flags=flags)
    form = ada.client.get(f"{url_of(ada)}?like={earlier.pk}").context["form"]
    data = {name: form[name].value() for name in form.fields if form[name].value() not in (None, False)}
    again = BackupForm([ada.database], data)
    assert again.is_valid(), again.errors
    assert again.cleaned_data["given"] == DumpFlags.from_dict(flags).to_dict()
    assert initial_values(FIELDS, {"gone": 1}) == {}


def test_several_databases_are_backed_up_by_one_form(ada: Belongings, eve: Belongings) -> None:
    chosen = {"action": "back_up_now", "_selected_action": [ada.database.pk]}
    response = ada.client.post("/admin/jobs/database/", chosen)
    assert ada.client.post(response.headers["Location"], DEFAULT).status_code == 302
    assert len(queued(ada)) == 2  # eve's waiting one, and this
    both = f"/admin/jobs/database/backup/?ids={ada.database.pk},{eve.database.pk}"
    assert ada.client.post(both, DEFAULT).status_code == 404


def test_queued_backup_is_listed_and_its_url_redirects_to_the_queued_job(ada: Belongings) -> None:
    page = ada.client.get("/admin/jobs/backupjob/").content.decode()
    assert str(ada.waiting.pk) in page
    response = ada.client.get(f"/admin/jobs/backupjob/{ada.waiting.pk}/change/")
    assert response.headers["Location"] == f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/?follow=1"
    BackupJob.objects.create(id=ada.waiting.pk, user=ada.user, database_name="x", status="running")
    assert ada.client.get(f"/admin/jobs/backupjob/{ada.waiting.pk}/change/").status_code == 200


def one_click_url(ada: Belongings) -> str:
    return f"/admin/jobs/database/{ada.database.pk}/back-up-at-once/"


def test_one_click_backup_uses_default_options_and_opens_the_job(ada: Belongings) -> None:
    ada.waiting.delete()
    response = ada.client.post(one_click_url(ada), follow=True)
    (job,) = QueuedJob.objects.all()
    assert job.payload["flags"] == {}
    assert job.user == ada.user
    assert "queued</span>" in response.content.decode()
    assert response.redirect_chain[0][0] == f"/admin/jobs/backupjob/{job.pk}/change/"


def test_no_success_message_stays_above_a_job_that_fails_immediately(ada: Belongings) -> None:
    for url, data in ((one_click_url(ada), {}), (url_of(ada), DEFAULT)):
        QueuedJob.objects.all().delete()
        page_url = ada.client.post(url, data)["Location"]
        job = QueuedJob.objects.get()
        BackupJob.objects.create(id=job.pk, user=ada.user, status="failed", error="connection refused")
        page = ada.client.get(page_url).content.decode()
        assert "connection refused" in page
        assert "messagelist" not in page


def test_one_click_backup_reuses_an_already_queued_backup(ada: Belongings) -> None:
    """A backup with the default options is already queued for ada."""
    response = ada.client.post(one_click_url(ada), follow=True)
    assert queued(ada) == []
    assert "had already been requested" in response.content.decode()
    assert str(ada.waiting.pk) in response.redirect_chain[0][0]


@pytest.mark.django_db(transaction=True)
def test_concurrent_one_click_backups_queue_only_one_job(ada: Belongings) -> None:
    ada.waiting.delete()
    found = simultaneously(4, lambda: backup_at_once(ada.database, by=ada.user))
    assert sorted(is_new for _, is_new in found) == [False, False, False, True]
    assert {job for job, _ in found} == {QueuedJob.objects.get().pk}


@pytest.mark.django_db(transaction=True)
def test_double_click_queues_one_backup_even_if_a_worker_just_started_it(ada: Belongings) -> None:
    first, _ = backup_at_once(ada.database, by=ada.user)
    assert first in [job.id for job in claim("backup", 9, "worker")]
    assert backup_at_once(ada.database, by=ada.user) == (first, False)
    QueuedJob.objects.filter(pk=first).update(created_at=timezone.now() - 2 * DOUBLE_CLICK_WINDOW)
    _, is_new = backup_at_once(ada.database, by=ada.user)
    assert is_new, "what has run for longer is another one"


def test_one_click_backup_does_not_reuse_a_queued_backup_with_other_options(ada: Belongings) -> None:
    QueuedJob.objects.update(payload=ada.waiting.payload | {"flags": {"schema_only": True}})
    ada.client.post(one_click_url(ada))
    assert len(queued(ada)) == 1


def test_one_click_backup_requires_post_and_the_users_own_database(ada: Belongings, eve: Belongings) -> None:
    assert ada.client.get(one_click_url(ada)).status_code == 405
    assert eve.client.post(one_click_url(ada)).status_code == 404
    assert queued(ada) == [eve.waiting]


def page_of(ada: Belongings, **sent: Any) -> Any:
    return ada.client.post(url_of(ada), DEFAULT | sent)


def test_backup_form_previews_the_pg_dump_command_for_the_servers_version(ada: Belongings) -> None:
    save_server_facts(ada.database, {"version": "14.9 (Debian 14.9-1)"})
    first = ada.client.get(url_of(ada)).content.decode()
    assert "pg_dump --no-password --verbose --format=custom --compress=1" in first
    checked = page_of(ada, step="check", schema_only="on", live="1")
    assert "--schema-only" in checked.content.decode()
    assert PASSWORD not in checked.content.decode()
    assert queued(ada) == []


def test_backup_option_that_needs_a_newer_pg_dump_gets_a_field_error(ada: Belongings) -> None:
    save_server_facts(ada.database, {"version": "14.9"})
    response = page_of(ada, step="check", no_policies="on")
    assert response.status_code == 400
    assert "needs pg_dump 18" in str(response.context["form"].errors["no_policies"])


def test_backup_preset_sets_its_options_and_keeps_the_other_fields(ada: Belongings) -> None:
    page = page_of(ada, step="preset:portable", exclude_tables="public.logs")
    form = page.context["form"]
    assert form.preset == "portable"
    assert [form[name].value() for name in ("format", "no_owner", "exclude_tables")] == [
        "plain", True, "public.logs",
    ]  # fmt: skip
    assert "--no-owner" in page.content.decode()
    usual = page_of(ada, step="preset:usual", format="plain", no_owner="on").context["form"]
    assert (usual.preset, usual["format"].value(), usual["no_owner"].value()) == ("usual", "custom", False)
    assert queued(ada) == []


@pytest.mark.parametrize("preset", PRESETS)
def test_every_backup_preset_queues_a_job_with_its_options(ada: Belongings, preset: str) -> None:
    form = page_of(ada, step=f"preset:{preset}").context["form"]
    assert form.preset == preset
    sent = {name: form[name].value() for name in form.fields}
    sent = {
        name: "on" if value is True else value for name, value in sent.items() if value not in (None, False)
    }
    assert ada.client.post(url_of(ada), sent).status_code == 302
    assert {name: queued(ada)[0].payload["flags"][name] for name in PRESETS[preset]} == PRESETS[preset]


def test_backup_options_link_to_the_pg_dump_manual(ada: Belongings) -> None:
    page = ada.client.get(url_of(ada)).content.decode()
    manual = "https://www.postgresql.org/docs/current/app-pgdump.html#PG-DUMP-OPTIONS"
    assert f'href="{manual}:~:text=%2D%2Dlock%2Dwait%2Dtimeout" target="_blank" rel="noopener' in page
