"""The restore form: its defaults, its confirmation and the job that it queues."""

from __future__ import annotations

import re
from typing import Any

import pytest
from django.test import Client

from jobs.access.secrets import encrypt
from jobs.models import BackupJob, Database, QueuedJob, Upload
from pgbr.postgres.options import NEEDS_NEW_WORKER
from pgbr.postgres.restore.options import PLAIN_SQL_OPTIONS, RESTORE_FIELDS
from tests.dashboard.pages.conftest import Belongings, stored_backup
from tests.dashboard.pages.forms import Form
from tests.dashboard.pages.restore_pages import page_of
from tests.dashboard.pages.restore_pages import shop as shop
from tests.dashboard.pages.shop import Shop, dumped

pytestmark = pytest.mark.slow


def checked(shop: Shop, **changed: Any) -> Form:
    """The form after its check, with some fields changed before."""
    first = Form(page_of(shop.client, shop.restore))
    return Form(page_of(shop.client, shop.restore, first.sent("check", **changed)))


def test_restore_form_defaults_to_the_backups_database_and_offers_every_option(shop: Shop) -> None:
    page = page_of(shop.client, shop.restore)
    sent = Form(page).sent()
    assert sent["database"] == [str(shop.database.pk)]
    assert all(f'name="{field.name}"' in page for field in RESTORE_FIELDS if field.name != "source_database")
    assert shop.jobs() == []


def test_restore_link_runs_the_pre_flight_checks_and_shows_the_target(shop: Shop) -> None:
    page = page_of(shop.client, f"{shop.restore}?check=1")
    assert f"127.0.0.1:{shop.server.port}" in page
    for shown in ("Replace the database", f"<strong>{shop.name}</strong>", "3 tables", "badge-ok"):
        assert shown in page, shown
    assert Form(page).sent()["mode"] == ["replace"]
    assert shop.jobs() == []


def test_confirming_the_target_name_queues_exactly_the_checked_restore(shop: Shop) -> None:
    form = Form(page_of(shop.client, f"{shop.restore}?check=1"))
    response = shop.client.post(shop.restore, form.sent("go", word=shop.name))
    (job,) = shop.jobs()
    assert response.headers["Location"] == f"/admin/jobs/restorejob/{job.pk}/change/"
    wanted = {"mode": "replace", "target_name": shop.name, "backup_id": str(shop.backup.pk)}
    assert job.payload["flags"] == {"advance_sequences": True, NEEDS_NEW_WORKER: True}
    assert {key: job.payload[key] for key in wanted} == wanted
    assert job.payload["database_id"] == str(shop.database.pk)


def test_restore_is_not_queued_if_the_typed_name_is_wrong(shop: Shop) -> None:
    form = checked(shop)
    for word in ("", shop.name.upper()):
        response = shop.client.post(shop.restore, form.sent("go", word=word))
        assert response.status_code == 400
        assert "The name does not match" in response.content.decode()
    assert shop.jobs() == []


def test_changing_restore_options_after_the_checks_runs_the_checks_again(shop: Shop) -> None:
    form = checked(shop)
    page = page_of(shop.client, shop.restore, form.sent("go", word=shop.name, no_owner="on"))
    assert "the checks ran again" in page
    assert shop.jobs() == []
    shop.client.post(shop.restore, Form(page).sent("go", word=shop.name, accept="access-lost"))
    assert [job.payload["flags"] for job in shop.jobs()] == [
        {"no_owner": True, "advance_sequences": True, NEEDS_NEW_WORKER: True}
    ]


def test_restore_form_queues_nothing_without_pre_flight_checks(shop: Shop) -> None:
    first = Form(page_of(shop.client, shop.restore))
    shop.client.post(shop.restore, first.sent("go", mode="new", name="fresh"))
    shop.client.post(shop.restore, first.sent("go", mode="replace", word=shop.name, token="x"))
    assert shop.jobs() == []


def test_restore_check_token_of_another_user_is_not_accepted(shop: Shop, root: Client) -> None:
    form = Form(page_of(root, f"{shop.restore}?check=1"))
    shop.client.post(shop.restore, form.sent("go", word=shop.name))
    assert shop.jobs() == []


def test_restore_into_a_new_database_needs_no_typed_confirmation(shop: Shop) -> None:
    form = checked(shop, mode="new", name="fresh copy")
    assert "word" not in form.values
    shop.client.post(shop.restore, form.sent("go"))
    (job,) = shop.jobs()
    assert (job.payload["mode"], job.payload["target_name"]) == ("new", "fresh copy")


def test_failed_pre_flight_check_removes_the_restore_button_and_queues_nothing(shop: Shop) -> None:
    first = Form(page_of(shop.client, shop.restore))
    page = page_of(shop.client, shop.restore, first.sent("check", mode="empty"))
    assert "badge-stop" in page
    form = Form(page)
    assert ("step", "go") not in form.buttons
    assert form.buttons[0] == ("step", "check")
    shop.client.post(shop.restore, form.sent("go", word=shop.name))
    assert shop.jobs() == []


def test_restore_forms_default_button_is_check_first_and_restore_afterwards(shop: Shop) -> None:
    """A browser takes the first button of the form."""
    first = Form(page_of(shop.client, shop.restore))
    assert first.buttons[0] == ("step", "check")
    assert checked(shop).buttons[0] == ("step", "go")


def test_restore_preset_sets_its_options_and_keeps_the_other_fields(shop: Shop) -> None:
    first = Form(page_of(shop.client, shop.restore))
    pressed = first.sent("preset:managed", role="owner", tables="a\nb")
    managed = Form(page_of(shop.client, shop.restore, pressed))
    sent = managed.sent()
    assert sent["skip_unavailable_owners"] == sent["no_extension_comments"] == ["on"]
    assert (sent["role"], sent["tables"]) == (["owner"], ["a\nb"])
    same = Form(page_of(shop.client, shop.restore, managed.sent("preset:same"))).sent()
    assert "skip_unavailable_owners" not in same
    assert same["role"] == ["owner"]
    assert shop.jobs() == []


def test_restore_preset_chosen_after_the_checks_reruns_them_immediately(shop: Shop) -> None:
    form = checked(shop, mode="new", name="fresh")
    other = Form(page_of(shop.client, shop.restore, form.sent("preset:other")))
    shop.client.post(shop.restore, other.sent("go"))
    assert [job.payload["flags"] for job in shop.jobs()] == [{"no_owner": True, "no_privileges": True}]


REFUSED: tuple[tuple[dict[str, Any], str], ...] = (
    ({"data_only": "on", "schema_only": "on"}, "“Data only” cannot be combined with “Schema only”"),
    ({"tables": '"open'}, "unclosed double quote"),
    ({"jobs": "1000"}, "less than or equal to 64"),
    ({"mode": "new", "name": "ü" * 32}, "1 to 63 bytes"),
    ({"mode": "sideways"}, "Select a valid choice"),
    ({"database": ""}, "This field is required"),
)


def test_restore_form_refuses_invalid_or_conflicting_options(shop: Shop) -> None:
    first = Form(page_of(shop.client, shop.restore))
    for changed, reason in REFUSED:
        response = shop.client.post(shop.restore, first.sent("check", **changed))
        assert response.status_code == 400, changed
        assert reason in response.content.decode(), changed


def test_restore_checks_report_an_unreachable_target_server(shop: Shop) -> None:
    Database.objects.filter(pk=shop.database.pk).update(sealed_url=encrypt("postgresql://a:b@127.0.0.1:1/x"))
    page = page_of(shop.client, f"{shop.restore}?check=1")
    assert "The checks stopped at this problem" in page
    assert "127.0.0.1:1" in page


def test_restore_checks_report_a_corrupt_backup(shop: Shop, ada: Belongings) -> None:
    damaged = stored_backup(shop.database, ada.storage, b"PGDMP\x01\x0e\x00 and no more")
    page = page_of(shop.client, f"/admin/jobs/backupjob/{damaged.pk}/restore/?check=1")
    assert "The checks stopped at this problem" in page


def test_restore_form_can_be_prefilled_from_an_earlier_restore(shop: Shop) -> None:
    flags = {"clean": True, "tables": ["a.b", "c.d"], "single_transaction": False, "keep_days": 0}
    earlier = shop.restored(mode="existing", flags=flags)
    sent = Form(page_of(shop.client, f"{shop.restore}?like={earlier.pk}")).sent()
    assert sent["mode"] == ["existing"]
    assert (sent["clean"], sent["tables"], sent["single_transaction"]) == (["on"], ["a.b\nc.d"], ["no"])
    assert (sent["keep_days"], sent["name"]) == (["0"], [shop.name])


def test_restore_form_for_a_sql_upload_has_no_default_target_and_only_sql_options(
    shop: Shop, ada: Belongings, eve: Belongings
) -> None:
    upload = Upload.objects.create(
        user=ada.user, name="<b>x</b>.sql", storage=ada.storage, storage_key="k", state="good",
        facts={"format": "plain", "in_words": "<i>plain</i> SQL"},
    )  # fmt: skip
    for step in ("restore", "contents"):
        assert eve.client.get(f"/admin/jobs/upload/{upload.pk}/{step}/").status_code == 404
    page = page_of(ada.client, f"/admin/jobs/upload/{upload.pk}/restore/")
    assert Form(page).sent()["database"] == [""]
    assert "<b>x" not in page
    assert "<i>plain" not in page
    offered = {field.name for field in RESTORE_FIELDS if f'name="{field.name}"' in page}
    assert offered == PLAIN_SQL_OPTIONS - {"source_database"}


def test_restore_form_offers_only_databases_of_the_backups_owner(
    shop: Shop, eve: Belongings, root: Client
) -> None:
    for client in (shop.client, root):
        page = page_of(client, shop.restore)
        assert shop.database.name in page
        assert eve.database.name not in page
    first = Form(page_of(shop.client, shop.restore))
    response = shop.client.post(shop.restore, first.sent("check", database=str(eve.database.pk)))
    assert response.status_code == 400


def test_databases_restore_link_leads_to_its_newest_successful_backup(shop: Shop, ada: Belongings) -> None:
    link = f"/admin/jobs/database/{shop.database.pk}/restore/"
    assert ada.client.get(link).headers["Location"] == f"{shop.restore}?check=1"
    shop.backup.copies.update(state="failed")
    assert "has no successful backup to restore" in ada.client.get(link, follow=True).content.decode()
    assert "has no stored file" in ada.client.get(shop.restore, follow=True).content.decode()
    assert QueuedJob.objects.filter(queue="restore").count() == 0


def test_restore_form_warns_if_a_restore_into_the_target_is_already_queued(shop: Shop) -> None:
    form = Form(page_of(shop.client, f"{shop.restore}?check=1"))
    shop.client.post(shop.restore, form.sent("go", word=shop.name))
    (job,) = shop.jobs()
    page = page_of(shop.client, f"{shop.restore}?check=1")
    assert f"A restore into &quot;{shop.name}&quot; is already queued" in page
    assert str(job.pk) in page
    QueuedJob.objects.filter(pk=job.pk).update(status="completed")
    assert "already" not in page_of(shop.client, f"{shop.restore}?check=1")


def new_name(shop: Shop) -> str:
    """Return the suggested name for a new database restored from the backup."""
    base = re.sub("[^a-z0-9_]+", "_", shop.name.lower())
    return f"{base}_{shop.backup.started_at:%Y_%m_%d}"


def test_suggested_new_database_name_has_the_source_name_and_backup_date(shop: Shop) -> None:
    BackupJob.objects.update(manifest={"database": {"dbname": shop.name}})
    form = checked(shop, mode="new")
    assert form.sent()["name"] == [new_name(shop)]
    shop.client.post(shop.restore, form.sent("go"))
    (job,) = shop.jobs()
    assert (job.payload["mode"], job.payload["target_name"]) == ("new", new_name(shop))


def test_suggested_database_name_gets_a_suffix_if_it_already_exists(shop: Shop) -> None:
    BackupJob.objects.update(manifest={"database": {"dbname": shop.name}})
    shop.server.create_database(new_name(shop))
    try:
        assert checked(shop, mode="new").sent()["name"] == [f"{new_name(shop)}_2"]
    finally:
        shop.server.drop_database(new_name(shop))


def test_suggested_database_name_is_cleared_when_the_mode_changes_to_replace(shop: Shop) -> None:
    """Otherwise "replace" would target a missing or unrelated database."""
    form = checked(shop, mode="new")
    replace = Form(page_of(shop.client, shop.restore, form.sent("check", mode="replace")))
    assert replace.sent()["name"] == [""]
    assert replace.sent()["suggested"] == [""]
    shop.client.post(shop.restore, replace.sent("go", word=shop.name))
    assert [job.payload["target_name"] for job in shop.jobs()] == [shop.name]


def test_restore_form_keeps_a_typed_database_name_instead_of_suggesting_one(shop: Shop) -> None:
    form = checked(shop, mode="new", name="mine")
    assert (form.sent()["name"], form.sent()["suggested"]) == (["mine"], [""])


def test_restore_checks_show_the_source_details_and_the_command_line(shop: Shop) -> None:
    manifest = {"server_version": "16.4", "database": {"bytes": 12_000_000, "extensions": {"citext": "1.6"}}}
    BackupJob.objects.update(manifest=manifest)
    page = page_of(shop.client, f"{shop.restore}?check=1&mode=new")
    server = f"127.0.0.1:{shop.server.port}, PostgreSQL 16.4"
    for shown in ("<h4>Source</h4>", server, "source database: 12.0 MB", "citext"):
        assert shown in page, shown
    assert "3 tables" in page
    assert "the whole database" in page
    assert "pg_restore" in page.partition("Command line")[2][:400]


def test_restore_form_links_to_other_backups_with_the_selected_mode(shop: Shop, ada: Belongings) -> None:
    older = stored_backup(shop.database, ada.storage, dumped())
    gone = stored_backup(shop.database, ada.storage, dumped())
    BackupJob.objects.filter(pk=gone.pk).update(trashed_at=gone.created_at)
    page = page_of(shop.client, f"{shop.restore}?mode=new")
    query = f"?check=1&amp;database={shop.database.pk}&amp;mode=new"
    assert f"/admin/jobs/backupjob/{older.pk}/restore/{query}" in page
    assert str(gone.pk) not in page
    assert str(ada.backup.pk) not in page


def test_live_validation_of_the_restore_form_returns_errors_with_status_200(shop: Shop) -> None:
    first = Form(page_of(shop.client, shop.restore))
    response = shop.client.post(shop.restore, first.sent("check", jobs="1000", live="1"))
    assert response.status_code == 200
    assert "less than or equal to 64" in response.content.decode()


def test_restore_options_link_to_the_pg_restore_manual(shop: Shop) -> None:
    page = page_of(shop.client, shop.restore)
    manual = "https://www.postgresql.org/docs/current/app-pgrestore.html#APP-PGRESTORE-OPTIONS"
    assert f'href="{manual}:~:text=%2D%2Dno%2Downer" target="_blank" rel="noopener' in page
    assert "text=%2D%2Dmissing" not in page


def test_a_schema_only_backup_is_not_described_as_everything(shop: Shop) -> None:
    BackupJob.objects.update(flags={"schema_only": True})
    for url in (f"{shop.restore}?check=1&mode=new", f"/admin/jobs/restorejob/{shop.restored().pk}/change/"):
        page = page_of(shop.client, url)
        assert "the contents of the dump: schema only" in page
        assert re.findall(r"(?i).{0,40}(?:everything|the whole database).{0,40}", page) == []
