"""Recoveries are exact although the server's incrementals are wrong. A fixed server's are used."""

import pytest

from jobs.models import BaseBackup, WalFile
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import damage, sources, stored
from tests.jobs.pitr.importing import lose_metadata
from tests.jobs.pitr.into_service import recovered
from tests.jobs.pitr.streaming import protect, streaming

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
OVERRIDE = "ALLOW_UNSAFE_INCREMENTALS"


@pytest.mark.parametrize(("major", "kind"), damage.BUGS + damage.FIXED)
def test_recovery_avoids_a_damaged_incremental_also_after_an_import(
    make_source, superuser, call, settings, tmp_path, major, kind
):
    source, workload, storage = make_source(major), kind(), stored.folder_storage(tmp_path / "storage")
    is_affected = settings.ALLOW_UNSAFE_INCREMENTALS = damage.is_affected(source)
    _, end = damage.store_chain(source, workload, superuser, storage=storage)
    incremental = BaseBackup.objects.exclude(parent_id=None).get()
    assert (OVERRIDE in str(incremental.backup.warnings)) == is_affected
    with recovered(call, source, end) as ask:
        assert workload.is_exact(ask) != is_affected

    settings.ALLOW_UNSAFE_INCREMENTALS = False
    with recovered(call, source, end) as ask:
        assert workload.is_exact(ask)
    lose_metadata()
    call("import_storage", storage.name)
    with recovered(call, source, "latest") as ask:
        assert workload.is_exact(ask)

    WalFile.objects.filter(end_lsn__lte=incremental.start_lsn).delete()
    recover = ("recover_server", "shop", "--at", "latest", "--json", "--to", str(tmp_path / "data"))
    if is_affected:
        refused = call(*recover)
        assert (refused.code, f"{OVERRIDE}=true" in refused.err) == (2, True), refused.err
        settings.ALLOW_UNSAFE_INCREMENTALS = True
    (result,) = call(*recover).objects
    assert result["base_backup_id"] == str(incremental.backup_id)
    assert (OVERRIDE in str(result["warnings"])) == is_affected


def test_requested_incremental_of_an_affected_server_is_a_full_backup(source, shop, superuser, call):
    is_affected = damage.is_affected(source)
    said = call("enable_pitr", "shop", "--check").out
    assert ("Install PostgreSQL 17.12" in said, "summarize_wal" in said) == (is_affected, not is_affected)
    sources.configure(source, summarize_wal="on")
    with streaming(protect(shop, superuser)) as streamer:
        streamer.catch_up()
        backup = streamer.back_up(incremental=True)
    assert (backup.base.parent_id is None) == is_affected
    for text in ("Install PostgreSQL 17.12", OVERRIDE):
        assert (text in str(backup.manifest["full_because"])) == is_affected
