"""A running restore says when it waits for its storage."""

from __future__ import annotations

import pytest

from jobs.models import RestoreJob, Storage
from jobs.runtime.progress_state import outage_message
from tests import s3server
from tests.jobs.backup.conftest import Source, noise
from tests.jobs.restore.conftest import Restores, completed
from tests.proxy import Proxy
from tests.waiting import until

__all__ = ["noise"]
pytestmark = pytest.mark.slow


def test_a_restore_names_an_unreachable_storage_until_it_is_back(
    restores: Restores, noise: Source, s3_storage: Storage
) -> None:
    backup = restores.backups.of(restores.backups.register(noise.url), {}, s3_storage)
    name = restores.name()
    target = restores.at(noise.server, name, "postgres")
    with Proxy(("127.0.0.1", s3server.shared().port)) as proxy:
        Storage.objects.filter(pk=s3_storage.pk).update(endpoint=proxy.url)
        proxy.trickle(2_000_000)
        row = RestoreJob.objects.filter(id=restores.order(target, backup, "new", name))
        thread = restores.run("restore")
        until(row.filter(progress__bytes__gt=0).exists, "the restore reads")
        proxy.refuse()
        until(lambda: "bucket" in outage_message(row.get().progress), "the progress names the storage")
        proxy.heal()
        thread.join(120)
    assert not outage_message(completed(row.get()).progress)
