"""A recovery or repair never guesses which of a server's databases the user means."""

import shlex

import pytest

from jobs.databases.registration import register
from jobs.models import Database, PitrServer, RestoreJob
from jobs.pitr.importing.importer import import_servers
from jobs.pitr.setup.connection_changes import delete_database
from jobs.pitr.windows import windows_of
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.importing import lose_metadata
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.stored import folder_storage
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, run_base_backups, streaming
from tests.jobs.restore.conftest import number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("cause", ["import", "deletion", "renaming and deletion"])
def test_without_the_named_database_its_name_on_the_server_is_asked_for(
    source, shop, superuser, call, tmp_path, cause
):
    run(source, "CREATE TABLE orders AS SELECT 1 AS n")
    server = protect(shop, superuser, storage=folder_storage(tmp_path / "storage"))
    with streaming(server) as streamer:
        run_base_backups()
        run(source, "INSERT INTO orders VALUES (2)")
        streamer.catch_up()
    register(superuser, "new", source.superuser_url("postgres"), by=superuser)
    if cause == "import":
        lose_metadata()
        Database.objects.filter(name="shop").delete()
        import_servers(server.storage, by=superuser)
    else:
        if cause == "renaming and deletion":
            Database.objects.filter(pk=shop.pk).update(name="old shop")
        delete_database(shop, by=superuser)
        assert PitrServer.objects.get().database.name == "new"
    at = windows_of(PitrServer.objects.get())[-1].end.isoformat()
    recover = shlex.split(f"enqueue_recovery shop --at {at} --into new --as back")

    for arguments in (recover, shlex.split(f"enqueue_repair shop --at {at} --into new --table orders --yes")):
        assert "with `--source-database`" in call(*arguments).err
    body = {"server": "shop", "at": at, "into": "new", "target_name": "back"}
    assert refusal(client_for(superuser).post("/recoveries", body))[2] == "source_database"
    assert not RestoreJob.objects.exists()

    assert call(*recover, "--source-database=shop").code == 0
    complete_queued()
    assert number(source, "back", "SELECT count(*) FROM orders") == 2
