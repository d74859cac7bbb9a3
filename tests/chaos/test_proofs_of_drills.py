"""The proofs about drills fail where what they prove is not so."""

from __future__ import annotations

import pytest
from django.conf import settings

from jobs.host import drill_server, scratch
from jobs.models import BackupCopy, RestoreJob
from tests.chaos.proofs import leftovers, stored
from tests.chaos.test_proofs import copy as copy
from tests.waiting import until

pytestmark = [pytest.mark.chaos, pytest.mark.django_db(transaction=True)]


def test_a_healthy_backup_that_was_blamed_is_told(copy: BackupCopy) -> None:
    RestoreJob.objects.create(user=copy.backup.user, database_name="shop", mode="new", backup=copy.backup)
    assert not list(stored.false_alarms())
    RestoreJob.objects.update(proof="failed")
    BackupCopy.objects.update(verify_error="It is as it was stored, but what it holds cannot be listed.")
    assert len(list(stored.false_alarms())) == 2


def test_a_scratch_server_is_told_as_long_as_it_runs() -> None:
    with scratch.temporary_folder("drill") as folder, drill_server.run_server(folder, 17):
        assert list(leftovers.scratch_servers(settings.SCRATCH_FOLDER))
    until(lambda: not list(leftovers.scratch_servers(settings.SCRATCH_FOLDER)), "it has ended")
