"""The script in the manual's section "Recover without pgbr" runs as written."""

import os
import shutil
import subprocess
from datetime import UTC, datetime

import pytest

from jobs.catalog.encryption import set_encryption
from jobs.databases.registration import register
from pgbr.crypto import age
from pgbr.postgres.known_bugs import INCREMENTALS
from pgbr.postgres.servers.os_user import chown_tree
from pgbr.postgres.versions import PRERELEASE_MINORS, format_version
from tests import debian
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources, stored
from tests.jobs.pitr.into_service import as_owner, shell
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.pitr.workload import TABLESPACE, add_tablespace
from tests.workers import CHECKOUT

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def read_script():
    section = (CHECKOUT / "docs" / "recovery-reference.md").read_text().split("## Recover without pgbr")[1]
    return section.split("```sh\n")[1].split("```")[0]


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
    bases = sorted(path for path in folder.glob("base/*") if path.suffix != ".json")
    path = f"PATH={source.cluster.tools.bin}:{folder}:{os.environ['PATH']}"
    shell(as_owner("env", path, "bash", "-c", read_script()), cwd=folder, BASE=str(bases[base]), **variables)
    replace_data(source, folder / "data")
    return [number for (number,) in run(source, "SELECT id FROM orders ORDER BY id")]


def replace_data(source, data):
    source.stop()
    shutil.rmtree(source.cluster.data)
    data.rename(source.cluster.data)
    source.start()


@pytest.mark.usefixtures("unsafe_incrementals")
def test_documented_manual_recovery_script_handles_incrementals_tablespaces_encryption_and_64_mb_segments(
    make_source, superuser, tmp_path
):
    source, key = make_source(18), age.generate_key()
    sources.configure(source, min_wal_size="128MB", summarize_wal="on")
    source.stop("fast")
    shell(as_owner(source.cluster.tools.bin / "pg_resetwal", "--wal-segsize=64", source.cluster.data))
    source.start()
    disk = add_tablespace(source)
    run(source, f"CREATE TABLE orders TABLESPACE {TABLESPACE} AS SELECT generate_series(1, 9000) AS id")
    storage = stored.folder_storage(tmp_path / "storage")
    set_encryption(storage, [age.public_key(key)], by=superuser)
    server = protect(
        register(superuser, "shop", source.url("shop"), by=superuser), superuser, storage=storage
    )
    with streaming(server) as streamer:
        for statement in ("DELETE FROM orders WHERE id = 1", "DELETE FROM orders WHERE id > 4000"):
            run(source, statement, "VACUUM orders")
            streamer.catch_up()
            manifest = streamer.back_up(incremental=True).manifest
            assert (bool(manifest["parent"]), manifest["has_wal"]) == (True, False)
        run(source, "INSERT INTO orders VALUES (4001)")
        target = datetime.now(UTC)
        run(source, "DROP TABLE orders")
        streamer.catch_up()

    folder = tmp_path / "storage" / server.folder
    shutil.rmtree(disk)
    for base in (0, -1):
        assert recover_by_hand(source, folder, base, TARGET=str(target), KEY=key) == list(range(2, 4002))
    source.stop()  # Recovery after a crash needs a setting for the tablespace.
    source.start()
    assert not disk.exists()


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
        streamer.back_up()
        streamer.catch_up()
    folder = tmp_path / "storage" / server.folder
    format_1 = folder / "base" / "latest.tar.zst"
    take = f"{source.cluster.tools.bin}/pg_basebackup -d {source.superuser_url()} -D - -Ft -X fetch -c fast"
    shell(f"set -o pipefail; {take} | zstd > {format_1}; echo '{{}}' > {format_1}.json")
    sources.configure(source, max_connections="150")  # A hot standby pauses here.
    with streaming(server) as streamer:
        run(source, "INSERT INTO orders VALUES (4)")
        streamer.catch_up()

    for base in range(3):
        assert recover_by_hand(source, folder, base) == [1, 3, 4]
    assert recover_by_hand(source, folder, 0, TIMELINE="1") == [1, 2]


def test_documented_script_refuses_the_incrementals_that_pgbr_refuses(superuser, tmp_path):
    server = stored.make_server(superuser, stored.folder_storage(tmp_path / "storage"))
    folder, check = stored.path_of(server, server.folder), read_script().split("mkdir")[0]

    def is_refused(base):
        variables = os.environ | {"BASE": base.backup.storage_key.removeprefix(server.folder)}
        done = subprocess.run(
            ["bash", "-c", check], cwd=folder, env=variables, capture_output=True, check=False
        )
        assert (done.returncode == 1) == (b"is unsafe. Use BASE=base/" in done.stderr)
        return bool(done.returncode)

    for major, fixed in INCREMENTALS.fixed_in.items():
        for minor in (PRERELEASE_MINORS["rc"] + 1, 0, max(0, fixed - 1), fixed, 20):
            full = stored.put_base(server, 1, version=f"{format_version((major, minor))} (Debian)")
            child = stored.put_base(server, 2, parent=full)
            assert (is_refused(full), is_refused(child)) == (False, minor < fixed)
    assert is_refused(stored.put_base(server, 3, parent=child, timeline=2))
    manifest = stored.path_of(server, f"{child.backup.storage_key}.json")
    manifest.write_text(manifest.read_text().replace("{", '{"failed_drill": "1",', 1))
    assert is_refused(stored.put_base(server, 3, parent=child))


def test_documented_script_fails_at_a_gap_in_the_wal(make_source, superuser, tmp_path):
    source, storage = make_source(17), stored.folder_storage(tmp_path / "storage")
    server = protect(
        register(superuser, "shop", source.url("shop"), by=superuser), superuser, storage=storage
    )
    folder = tmp_path / "storage" / server.folder
    with streaming(server) as streamer:
        run(source, "CREATE TABLE orders AS SELECT 1 AS id")
        for number in (2, 3, 4):
            run(source, "SELECT pg_switch_wal()", f"INSERT INTO orders VALUES ({number})")
        streamer.catch_up()
    assert recover_by_hand(source, folder, 0) == [1, 2, 3, 4]

    segments = sorted({path.name[:24] for path in folder.glob("wal/*.zst")})
    for path in folder.glob(f"wal/{segments[-2]}.*"):
        path.unlink()
    with pytest.raises(AssertionError, match="WAL is missing"):
        recover_by_hand(source, folder, 0)
