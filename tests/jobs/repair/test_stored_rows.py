"""The row values that a preview stores: their use, their secrecy and their deletion."""

import json
import logging
from datetime import timedelta

import pytest
from cryptography.fernet import Fernet
from django.db import connection
from django.db.models.functions import Now
from django.utils import timezone

from dashboard.wiring.upkeep import TASKS
from jobs import services
from jobs.access.secrets import reencrypt_all
from jobs.catalog.deletion import backups_in_use
from jobs.errors import Conflict
from jobs.models import Database, RepairChunk, RestoreJob
from jobs.repair import processor, reading
from jobs.repair.checks.permissions import view_rows
from jobs.repair.previews import stored
from jobs.undo.operations import delete_job
from tests.jobs.notifications.conftest import collect_notifications
from tests.jobs.notifications.conftest import make_target as make_target
from tests.jobs.notifications.conftest import sink as sink
from tests.jobs.repair.ordering import CONFLICT, IDS, MARKER, apply, finished, submit
from tests.jobs.repair.ordering import backed_up as backed_up


def forbid_reading(monkeypatch):
    monkeypatch.setattr(reading, "SourceReader", lambda *_: pytest.fail("the backup was read"))


def test_preview_is_applied_from_its_chunks_after_a_key_rotation(backed_up, monkeypatch, settings):
    monkeypatch.setattr(stored, "CHUNK_BYTES", 16)
    preview = backed_up.repair(preview=True)
    assert backed_up.run(IDS) == [1, 4, 5, 6]
    settings.ENCRYPTION_KEYS = [Fernet.generate_key().decode(), *settings.ENCRYPTION_KEYS]
    reencrypt_all()
    settings.ENCRYPTION_KEYS = settings.ENCRYPTION_KEYS[:1]
    forbid_reading(monkeypatch)
    # The preview showed neither this deleted row nor the conflict.
    backed_up.run(f"DELETE FROM orders WHERE id = 1; {CONFLICT}")
    assert "1 row with conflicts" in apply(preview, backed_up.user, "failed").error
    backed_up.run("DELETE FROM orders WHERE id = 9")
    apply(preview, backed_up.user)
    assert backed_up.run("SELECT email FROM orders WHERE id < 4 ORDER BY id") == [
        f"{MARKER}-2",
        f"{MARKER}-3",
    ]


def test_preview_above_the_size_limit_is_applied_by_reading_the_source_again(backed_up, monkeypatch):
    monkeypatch.setattr(stored, "MAX_STORED_BYTES", 300)
    preview = backed_up.repair(preview=True, where=["id=2"])
    assert processor.NOT_STORED in preview.warnings
    assert set(RepairChunk.objects.values_list("part", flat=True)) == {stored.FILTER, stored.SAMPLES}
    apply(preview, backed_up.user)
    assert backed_up.run(IDS) == [1, 2, 4, 5, 6]


def test_preview_with_a_missing_chunk_is_applied_by_reading_the_source_again(backed_up):
    preview = backed_up.repair(preview=True)
    assert RepairChunk.objects.filter(part__endswith=".old").delete()[0] == 1
    apply(preview, backed_up.user)
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]


def test_rows_are_unreadable_within_a_day_and_are_deleted_by_upkeep_or_with_the_job(backed_up, settings):
    user = backed_up.user
    expired, kept = (backed_up.repair(preview=True, where=[f"id={n}"]) for n in (2, 4))
    values = view_rows(kept, by=user)
    assert [(one.action, one.old[1]) for one in values.samples] == [("none", f"{MARKER}-4")]
    (interval,) = (
        each.interval for each in TASKS if each.name == "jobs.repair.previews.stored.purge_expired"
    )
    assert values.expires_at + timedelta(seconds=interval) < timezone.now() + timedelta(days=1)

    RepairChunk.objects.filter(job=expired).update(expires_at=Now())
    for use in (view_rows, apply, lambda row, by: services.rerun_job(row.id, by=by)):
        with pytest.raises(Conflict, match="a day"):
            use(expired, by=user)
    stored.purge_expired()
    assert set(RepairChunk.objects.values_list("job_id", flat=True)) == {kept.id}
    delete_job(kept, by=user)
    assert not RepairChunk.objects.exists()


def test_queued_repair_protects_its_backup_and_refuses_a_target_that_became_protected(backed_up):
    job_id = submit(backed_up.order(), backed_up.user)
    assert backups_in_use() == {backed_up.backup.id}
    Database.objects.update(protected=True)
    assert "is protected" in finished(job_id, "failed").error
    assert backed_up.run(IDS) == [1, 4, 5, 6]


def test_row_values_appear_in_no_log_notification_or_unencrypted_column(backed_up, make_target, caplog):
    caplog.set_level(logging.DEBUG)
    make_target()
    backed_up.run(CONFLICT)
    where = [f"email={MARKER}-{n}" for n in (2, 3)]
    backed_up.repair(preview=True, where=where)
    backed_up.repair("failed", where=where)
    # The server quotes a value that it cannot convert, and whatever a function raises.
    backed_up.run(
        """CREATE FUNCTION refuse(text) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RAISE ''bad %'', $1; END';
        ALTER TABLE orders ADD CONSTRAINT refused CHECK (refuse(email)) NOT VALID"""
    )
    backed_up.repair("failed", skip_conflicts=True)
    backed_up.run("ALTER TABLE orders DROP CONSTRAINT refused")
    backed_up.repair("failed", where=[f"id={MARKER}"])
    backed_up.repair(skip_conflicts=True)
    for row in RestoreJob.objects.filter(
        id__in=RepairChunk.objects.filter(part=stored.SAMPLES).values("job")
    ):
        assert MARKER in json.dumps(view_rows(row, by=backed_up.user).as_dict())

    name = f"{backed_up.name} (via shop)"
    titles = [title for _, title in collect_notifications() if "repair" in title]
    assert titles == [
        f"The repair of {name} completed, but is unfinished",
        *[f"The repair of {name} failed"] * 3,
    ]
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names():
            cursor.execute(f'SELECT t::text FROM "{table}" t WHERE t::text LIKE %s', [f"%{MARKER}%"])
            assert cursor.fetchall() == []
    assert "Nothing was changed" in caplog.text
    assert MARKER not in caplog.text
