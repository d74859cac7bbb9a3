"""The script in the manual's section "Recover without pgbr" runs as written."""

import os
import shutil
from datetime import UTC, datetime

import pytest

from jobs.catalog.encryption import set_encryption
from jobs.crypto import age
from jobs.databases.registration import register
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from pgbr.postgres.os_user import chown_tree
from tests import debian
from tests.management.conftest import call as call
from tests.pitr import sources, stored
from tests.pitr.into_service import as_owner, shell
from tests.pitr.streamed import run
from tests.pitr.streaming import protect, run_base_backups, streaming
from tests.workers import CHECKOUT

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def recover_by_hand(source, stored_folder, base, **variables):
    """Run the script in a download of the server's directory, start the result, and return its rows."""
    folder = source.cluster.data.with_name("download")
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(stored_folder, folder)
    if key := variables.get("KEY"):
        shutil.copy(debian.program("age", "age"), folder)  # The server's account may be unable to reach it.
        (folder / "key.txt").write_text(key)
        variables["KEY"] = "key.txt"
    if source.cluster.account is not None:
        chown_tree(folder, source.cluster.account)
    section = (CHECKOUT / "docs" / "pitr.md").read_text().split("## Recover without pgbr")[1]
    script = section.split("```sh\n")[1].split("```")[0]
    bases = sorted(path for path in folder.glob("base/*") if path.suffix != ".json")
    path = f"PATH={source.cluster.tools.bin}:{folder}:{os.environ['PATH']}"
    shell(as_owner("env", path, "bash", "-c", script), cwd=folder, BASE=str(bases[base]), **variables)
    replace_data(source, folder / "data")
    return [number for (number,) in run(source, "SELECT id FROM orders ORDER BY id")]


def replace_data(source, data):
    source.stop()
    shutil.rmtree(source.cluster.data)
    data.rename(source.cluster.data)
    source.start()


def test_documented_manual_recovery_script_handles_encryption_and_64_mb_segments(
    make_source, superuser, tmp_path
):
    source, key = make_source(18), age.generate_key()
    sources.configure(source, min_wal_size="128MB")
    source.stop("fast")
    shell(as_owner(source.cluster.tools.bin / "pg_resetwal", "--wal-segsize=64", source.cluster.data))
    source.start()
    storage = stored.folder_storage(tmp_path / "storage")
    set_encryption(storage, [age.public_key(key)], by=superuser)
    server = protect(
        register(superuser, "shop", source.url("shop"), by=superuser), superuser, storage=storage
    )
    with streaming(server) as streamer:
        run(source, "CREATE TABLE orders AS SELECT 1 AS id", "SELECT pg_switch_wal()")
        streamer.catch_up()
        run(source, "INSERT INTO orders VALUES (2)")
        target = datetime.now(UTC)
        run(source, "DROP TABLE orders")
        streamer.catch_up()

    folder = tmp_path / "storage" / server.folder
    assert recover_by_hand(source, folder, 0, TARGET=str(target), KEY=key) == [1, 2]


def test_documented_manual_recovery_script_recovers_the_old_and_the_new_timeline(
    make_source, superuser, tmp_path, call
):
    source, storage = make_source(14), stored.folder_storage(tmp_path / "storage")
    server = protect(
        register(superuser, "shop", source.url("shop"), by=superuser), superuser, storage=storage
    )
    with streaming(server) as streamer:
        run(source, "CREATE TABLE orders AS SELECT 1 AS id")
        moment = datetime.now(UTC)
        run(source, "INSERT INTO orders VALUES (2)")
        streamer.catch_up()
    result = source.cluster.data.with_name("recovered")
    said = call("recover_server", "shop", "--at", moment.isoformat(), "--to", str(result))
    assert said.code == 0, said.err
    (result / "pg_hba.conf.source").replace(result / "pg_hba.conf")
    replace_data(source, result)
    with streaming(server) as streamer:
        run(source, "INSERT INTO orders VALUES (3)")
        streamer.catch_up()
        enqueue_base_backup(server, by=superuser)
        run_base_backups()
        streamer.catch_up()
    sources.configure(source, max_connections="150")  # A hot standby pauses here.
    with streaming(server) as streamer:
        run(source, "INSERT INTO orders VALUES (4)")
        streamer.catch_up()

    folder = tmp_path / "storage" / server.folder
    assert recover_by_hand(source, folder, 0) == [1, 3, 4]
    assert recover_by_hand(source, folder, -1) == [1, 3, 4]
    assert recover_by_hand(source, folder, 0, TIMELINE="1") == [1, 2]
