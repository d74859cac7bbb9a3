"""Base backups and WAL that an earlier release stored, in one window with new ones."""

import json
import subprocess
import sys

import pytest

from jobs.catalog.copier import task as copier
from jobs.databases.registration import register
from jobs.models import BackupJob, BaseBackup, Database, PitrServer
from jobs.pitr.copies.second_copy import copy_due
from jobs.pitr.windows import plan_recovery, windows_of
from tests import workers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import stored
from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import source as source
from tests.jobs.pitr.into_service import recovered
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import streaming, wait_until_stored
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
RELEASE = "5bba745a"
ORDERS = "SELECT id FROM orders ORDER BY id"


def test_old_and_new_files_recover_in_one_window(
    check_out, source, superuser, call, start_worker, tmp_path, monkeypatch
):
    old_checkout = check_out(RELEASE)
    first = stored.folder_storage(tmp_path / "first", "first")
    second = stored.folder_storage(tmp_path / "second", "second")
    run(source, "CREATE TABLE orders AS SELECT 1 AS id")
    register(superuser, "shop", source.url("shop"), by=superuser)
    argv = [sys.executable, "manage.py", "enable_pitr", "shop", "--storage", "first", "--no-drills"]
    environment = workers.process_environment()
    subprocess.run([*argv, "--user", superuser.username], cwd=old_checkout, env=environment, check=True)
    server = PitrServer.objects.get()
    with monkeypatch.context() as patch:
        patch.setattr(workers, "CHECKOUT", old_checkout)
        worker = start_worker(fork=False)
    until(lambda: windows_of(server), "the old release has opened a window")
    run(source, "INSERT INTO orders VALUES (2)")
    expected = {wait_until_stored(server): [1, 2]}
    worker.terminate()

    run(source, "INSERT INTO orders VALUES (3)")
    with streaming(server) as streamer:
        expected[streamer.catch_up()] = [1, 2, 3]
        streamer.back_up()
        run(source, "INSERT INTO orders VALUES (4)")
        expected[streamer.catch_up()] = [1, 2, 3, 4]

    manifests = [json.loads(path.read_text()) for path in sorted((tmp_path / "first").glob("**/base/*.json"))]
    assert [manifest["format_version"] for manifest in manifests] == [1, 2]
    old, new = BaseBackup.objects.order_by("consistent_at")
    assert len(windows_of(server)) == 1
    assert [plan_recovery(server, at=moment).base for moment in expected] == [old, old, new]
    _, mixed, _ = expected  # from the old base backup through old and new WAL
    for moment, rows in expected.items():
        with recovered(call, source, moment) as ask:
            assert ask(ORDERS) == rows

    call("enable_pitr", "shop", "--second-storage", "second")
    copy_due()
    copier.copy_due()
    for model in (BackupJob, PitrServer, Database):
        model.objects.all().delete()
    first.delete()
    call("import_storage", second.name)
    assert len(windows_of(PitrServer.objects.get())) == 1
    with recovered(call, source, mixed) as ask:
        assert ask(ORDERS) == expected[mixed]
