"""Commands that work outside a worker succeed although a real worker's maintenance tasks run meanwhile."""

import hashlib
import re
from collections import Counter
from contextlib import contextmanager
from pkgutil import resolve_name

import pytest
from django.conf import settings

from dashboard.wiring.upkeep import TASKS
from jobs.connections.conninfo import conninfo_for
from jobs.metadata.connections import close_shared_connection
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupCopy, BackupJob
from jobs.undo.drop_copy import drop_copy
from tests.jobs.backup.conftest import Backups
from tests.jobs.pitr.enabling import add, slots
from tests.jobs.pitr.into_service import recovered
from tests.jobs.repair.ordering import IDS, finished
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.jobs.restore.conftest import completed, databases
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.servers import SUPERUSER
from tests.waiting import PATIENCE, until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

BEFORE_COMMIT = "jobs.target.tables.transaction.Transaction.commit"


class Maintenance:
    """A worker that runs no backup or restore, so that the test can go on running those itself."""

    def __init__(self, start_worker):
        self.worker = start_worker(
            "--queue=migration",
            DJANGO_SETTINGS_MODULE="tests.settings_eager",
            LOG_LEVEL="debug",
            STALE_SECONDS=PATIENCE,  # The jobs that the test runs itself send no heartbeats.
        )

    @contextmanager
    def runs_before(self, step):
        """Hold the first call of the function `step` until every maintenance task has run."""
        original, calls = resolve_name(step), []

        def held(*arguments, **keywords):
            calls.append(step)
            if len(calls) == 1:
                start = len(self.worker.text())
                until(lambda: self._has_run_all(start), "every maintenance task has run")
            return original(*arguments, **keywords)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(step, held)
            yield
        assert calls, f"{step} was not reached"

    def _has_run_all(self, start):
        assert "Traceback" not in self.worker.text()
        runs = Counter(re.findall(r"maintenance task (\S+) took", self.worker.text()[start:]))
        # The first run that ends may have begun before the command did.
        return all(runs[task.name] >= 2 for task in TASKS)


@pytest.fixture
def backups(transactional_db, superuser):
    """Unlike the usual fixture, share the backup and temporary directories with the worker."""
    yield Backups(superuser, settings.PGBR_HOME)
    close_shared_connection()


def succeeded(said):
    assert said.code == 0, said.err
    return said


@pytest.mark.parametrize(
    ("option", "step"),
    [("--table=orders", BEFORE_COMMIT), ("--mode=replace", "jobs.undo.operations.swap_databases")],
    ids=["table", "database"],
)
def test_undo_redo_and_drop_of_a_restore(make_live, start_worker, option, step):
    live = make_live()
    live.database = live.restores.at(live.server, live.name, SUPERUSER)
    original = live.rows()
    live.run("UPDATE orders SET note = NULL")
    damaged = live.rows()
    row = live.restore(option)
    maintenance = Maintenance(start_worker)

    for arguments, expected in (([], damaged), (["--redo"], original)):
        with maintenance.runs_before(step):
            live.undo(row, *arguments)
        assert live.rows() == expected

    row.refresh_from_db()
    drop = step if row.uses_undo_tables else "jobs.target.create.drop_database"
    with maintenance.runs_before(drop):
        live.undo(row, "--drop")
    assert live.undo_tables() == []
    assert row.kept_name not in databases(live.server)


def test_commands_on_backups_and_copies(make_live, start_worker, tmp_path):
    live = make_live()
    restores, backup = live.restores, live.backup
    copy, moved = restores.name(), restores.name()
    restored = completed(restores.take(restores.at(live.server, live.name, SUPERUSER), backup, "new", copy))
    order = MigrationOrder(live.database, restores.at(live.server, moved), "new", moved)
    migrated = completed(restores.migrate(order))
    maintenance = Maintenance(start_worker)

    with maintenance.runs_before("jobs.undo.drop_copy._drop_unless_in_use"):
        drop_copy(restored, by=restored.user)
    assert copy not in databases(live.server)

    with maintenance.runs_before("jobs.switch_over.operations._apply"):
        succeeded(live.command("switch_over", str(migrated.id), "--yes", "--ignore-writes"))
    live.database.refresh_from_db()
    assert conninfo_for(live.database).dbname == moved

    with maintenance.runs_before("jobs.catalog.verify._read_copy"):
        succeeded(live.command("backups", "verify", str(backup.id)))

    # As after the loss of the metadata database, the storage scan now sees files without rows.
    BackupCopy.objects.all().delete()
    BackupJob.objects.all().delete()
    with maintenance.runs_before("jobs.catalog.importing.importer._import_batch"):
        succeeded(live.command("import_storage"))

    file = tmp_path / "downloaded"
    with maintenance.runs_before("dashboard.management.commands.download_backup._write_verified"):
        succeeded(live.command("backups", "download", str(backup.id), f"--output={file}"))
    assert hashlib.sha256(file.read_bytes()).hexdigest() == backup.sha256


def test_enabling_and_disabling_recovery(source, superuser, start_worker, call):
    add(superuser, "main", source.superuser_url())
    maintenance = Maintenance(start_worker)

    with maintenance.runs_before("jobs.pitr.source.slot.create"):
        succeeded(call("pitr", "enable", "main", "--allow-unlimited-wal"))
    assert len(slots(source)) == 1

    with maintenance.runs_before("jobs.pitr.setup.teardown.drop_slot"):
        succeeded(call("pitr", "disable", "main", "--yes"))
    assert slots(source) == []


def test_search_server_recovery_and_undo_of_a_repair(streamed, start_worker, call):
    maintenance = Maintenance(start_worker)
    with maintenance.runs_before("jobs.pitr.transactions.scan.user_changes"):
        transaction = streamed.mistake("DELETE FROM orders WHERE id > 2")

    streamed.run("INSERT INTO visits VALUES (NULL)")
    moment = streamed.store()
    with (
        maintenance.runs_before("jobs.pitr.recovery.data_directory._prepare"),
        recovered(call, streamed.source, moment) as query,
    ):
        assert query(IDS) == [1, 2]

    row = finished(streamed.revert(transaction))
    with maintenance.runs_before(BEFORE_COMMIT):
        succeeded(call("undo", str(row.id), "--yes"))
    assert streamed.run(IDS) == [1, 2]
