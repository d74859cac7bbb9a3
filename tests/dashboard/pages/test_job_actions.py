"""Change and re-run on the pages of failed jobs, and the pages of a table restored under another name."""

from __future__ import annotations

import re
from html import unescape
from typing import Any

from django.contrib.auth.models import User
from django.test import Client

from jobs.access.secrets import encrypt
from jobs.models import BackupJob, Database, HistoryRow, MigrationJob, RestoreJob
from jobs.pitr.recovery.record import describe_request
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, State
from jobs.services import enqueue_backup
from jobs.undo.operations import undo_message
from pgbr.crypto import age
from tests import servers
from tests.dashboard.accounts.conftest import nightly
from tests.dashboard.pages.conftest import Belongings, MakeBelongings
from tests.jobs.pitr.recorded import recorded_server


def page_of(client: Client, url: str) -> str:
    response = client.get(url)
    assert response.status_code == 200, url
    return unescape(response.content.decode())


def form_of(client: Client, row: HistoryRow) -> str:
    (link,) = re.findall(r'href="([^"]+)">Change and re-run<', page_of(client, row.kind.url(row.pk)))
    return page_of(client, link)


def test_failed_backup_offers_its_form_with_the_storage_and_warns_about_encryption(ada: Belongings) -> None:
    recipients = [age.public_key(age.generate_key())]
    job = enqueue_backup(ada.database, {}, by=ada.user, storage=ada.storage, seal_to=recipients)
    row = BackupJob.objects.create(id=job, user=ada.user, database=ada.database, status="failed")
    form = form_of(ada.client, row)
    assert f'value="{ada.storage.pk}" selected' in form
    assert "only if its storage or" in form


def test_failed_restore_recovery_migration_and_repair_offer_their_filled_forms(
    superuser: User, belongings_of: MakeBelongings
) -> None:
    owned = belongings_of(superuser)
    database = owned.database
    database.sealed_url = encrypt(servers.get(17).superuser_url())
    database.save()
    server = recorded_server(superuser, database=database)
    request = describe_request(server, "postgres", server.caught_up_at, None)
    failed: dict[str, Any] = {
        "user": superuser,
        "status": "failed",
        "mode": "new",
        "target_name": "second_try",
    }
    for row in (
        RestoreJob.objects.create(**failed, database=database, backup=owned.backup),
        RestoreJob.objects.create(**failed, database=database, recovery=request),
        MigrationJob.objects.create(**failed, source_database=database, target_database=database),
    ):
        assert 'value="second_try"' in form_of(owned.client, row), row.kind.label
    source = OldState(name="shop", start=State(owned.backup))
    repair = RepairOrder(database, "preview", "shop", source).history_row()
    repair.user, repair.status = superuser, "failed"
    repair.repair = (repair.repair or {}) | {"tables": ["public.second_try"]}
    repair.save()
    assert "public.second_try" in form_of(owned.client, repair)


def test_failed_refresh_offers_its_schedule_and_never_the_restore_form(ada: Belongings) -> None:
    staging = Database.objects.create(user=ada.user, name="staging", sealed_url=ada.database.sealed_url)
    schedule = nightly(ada, refresh_target=staging)
    row = RestoreJob.objects.create(
        user=ada.user, database=staging, backup=ada.backup, status="failed", mode="refresh",
        flags={"schedule_id": str(schedule.pk)},
    )  # fmt: skip
    page = page_of(ada.client, row.kind.url(row.pk))
    assert (f"{schedule.pk}/edit/" in page, "?like=" in page) == (True, False)
    response = ada.client.get(f"/admin/jobs/backupjob/{ada.backup.pk}/restore/?like={row.pk}")
    assert response["Location"] == row.kind.url(row.pk)


def test_restore_as_another_table_does_not_read_as_overwriting_the_original(ada: Belongings) -> None:
    row = RestoreJob.objects.create(
        user=ada.user, database=ada.database, backup=ada.backup, status="completed", mode="existing",
        target_name="shop", kept_name="pgbr_undo", flags={"tables": ["orders"], "as_table": "orders_old"},
    )  # fmt: skip
    job, undo, drop = (
        page_of(ada.client, f"/admin/jobs/restorejob/{row.pk}/{step}/") for step in ("change", "undo", "drop")
    )
    assert "Restore of orders as orders_old in shop" in job
    assert "the original table is not changed" in job
    assert "The table orders_old in shop is dropped" in undo
    assert "previous rows" not in job + undo + drop
    assert undo_message(row) == "The table orders_old was removed from shop."
