"""Jobs with another account's objects or invalid options fail before any client tool starts."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User

from dashboard.wiring.handlers import KindProcessor
from jobs.access.secrets import encrypt
from jobs.catalog.uploads.store import receive_upload
from jobs.metadata.connections import close_shared_connection
from jobs.models import BackupJob, Database, QueuedJob, RestoreJob, Storage, Upload
from jobs.models.history import HISTORY
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from schedules.models import Schedule
from schedules.prune.task import prune_schedule
from tests.dashboard.pages.conftest import Belongings, stored_backup
from tests.jobs.backup.conftest import Source, in_a_thread
from tests.jobs.restore.conftest import Restores, number

pytestmark = pytest.mark.django_db(transaction=True)

STARTERS = ["backup.dump", "backup.globals", "migrate.dump_transfer", "restore.loader"]  # Modules of jobs.


class NoTool:
    """A replacement for `spawn` that records the commands that would have run."""

    def __init__(self) -> None:
        self.started: list[object] = []

    def __call__(self, argv: object, *_: object, **__: object) -> None:
        self.started.append(argv)
        raise AssertionError(f"{argv} was to be started")


@pytest.fixture
def no_tool(monkeypatch: pytest.MonkeyPatch) -> Callable[[], NoTool]:
    """Return a function that forbids starting client tools from then on."""

    def forbid() -> NoTool:
        made = NoTool()
        for name in STARTERS:
            monkeypatch.setattr(f"jobs.{name}.spawn", made)
        return made

    return forbid


class TwoAccounts:
    """The objects of the victim ada, and a database and an upload that eve owns."""

    def __init__(self, restores: Restores, eve: User, shop: Source, folder: Path) -> None:
        backups = restores.backups
        self.eve = eve
        self.database = backups.register(shop.url, "ada's")
        self.backup: BackupJob = backups.of(self.database, {})
        self.upload: Upload = receive_upload(backups.user, "dump.sql", iter([b"SELECT 1;"]), 9)
        self.storage = Storage.objects.create(
            user=backups.user, name="hers", kind="folder", folder=str(folder / "hers")
        )
        self.own = Database.objects.create(user=eve, name="eve's", sealed_url=encrypt(shop.url))
        self.owned: Upload = receive_upload(eve, "own.sql", iter([b"SELECT 1;"]), 9)
        self.name = shop.name


@pytest.fixture
def theirs(restores: Restores, other_user: User, shop: Source, tmp_path: Path) -> TwoAccounts:
    return TwoAccounts(restores, other_user, shop, tmp_path)


def run(by: User, queue: str, payload: Any) -> Any:
    """Run a forged job and return its history row."""
    job = QueuedJob.objects.create(id=uuid.uuid4(), user=by, queue=queue, payload=payload)
    for claimed in claim(queue, 10, "w"):
        in_a_thread(JobRun(claimed, KindProcessor()).run)
    close_shared_connection()
    row: Any = HISTORY[queue]._default_manager.get(pk=job.pk)
    queued = QueuedJob.objects.get(pk=job.pk)
    assert (queued.status, queued.last_error) == (row.status, row.error)
    return row


def backup_payloads(their: TwoAccounts) -> dict[str, tuple[dict[str, Any], str]]:
    own = {"database_id": str(their.own.pk), "database_name": "x", "flags": {}}
    return {
        "database": (own | {"database_id": str(their.database.pk)}, "removed from pgbr"),
        "storage": (own | {"storage_id": str(their.storage.pk)}, "no longer exists"),
        "storage of a kind": (own | {"storage_id": {"id": str(their.storage.pk)}}, "no valid storage_id"),
        "unknown option": (own | {"flags": {"file": "/etc/passwd"}}, "no option 'file'"),
        "option as a value": (own | {"flags": {"encoding": "UTF8 --file=/tmp/x"}}, "encoding"),
        "option as a format": (own | {"flags": {"format": "--file=/tmp/x"}}, "format"),
        "option as a codec": (own | {"flags": {"compress": "zstd:3 --file=/tmp/x"}}, "compress"),
        "a list of lists": (own | {"flags": {"tables": [["x"]]}}, "`--table`"),
        "ten thousand patterns": (own | {"flags": {"tables": ["x" * 60] * 10_001}}, "`--table`"),
        "a million jobs": (own | {"flags": {"format": "directory", "jobs": 10**6}}, "jobs"),
        "infinity": (own | {"flags": {"jobs": 1e308}}, "jobs"),
    }


def restore_payloads(their: TwoAccounts) -> dict[str, tuple[dict[str, Any], str]]:
    own = {
        "database_id": str(their.own.pk), "database_name": "x", "mode": "existing",
        "target_name": their.name, "flags": {}, "upload_id": str(their.owned.pk),
    }  # fmt: skip
    return {
        "database": (own | {"database_id": str(their.database.pk)}, "removed from pgbr"),
        "backup": (own | {"backup_id": str(their.backup.pk)}, "no longer exists"),
        "upload": (own | {"upload_id": str(their.upload.pk)}, "no longer exists"),
        "way": (own | {"mode": "drop"}, "no valid mode"),
        "name of lines": (own | {"target_name": "x\n\\! id"}, "no valid target_name"),
        "name of NUL": (own | {"target_name": "x\x7f"}, "no valid target_name"),
        "long name": (own | {"target_name": "é" * 32}, "no valid target_name"),
        "no name": (own | {"target_name": ["x"]}, "no valid mode"),
        "unknown option": (own | {"flags": {"use_list": "/etc/passwd"}}, "no option 'use_list'"),
        "role": (own | {"flags": {"role": "x\ny"}}, "role"),
        "section": (own | {"flags": {"section": ["--file=/tmp/x"]}}, "section"),
        "jobs": (own | {"flags": {"jobs": "2 --file=/tmp/x"}}, "jobs"),
    }


def migration_payloads(their: TwoAccounts) -> dict[str, tuple[dict[str, Any], str]]:
    own = {
        "source_database_id": str(their.own.pk), "target_database_id": str(their.own.pk), "mode": "new",
        "target_name": "copy", "flags": {"dump": {}, "restore": {}},
    }  # fmt: skip
    ada = str(their.database.pk)
    return {
        "source": (own | {"source_database_id": ada}, "removed from pgbr"),
        "target": (own | {"target_database_id": ada}, "removed from pgbr"),
        "url": (own | {"source_database_id": "postgresql://u@h/d"}, "no valid source_database_id"),
        "format": (own | {"flags": {"dump": {"format": "plain"}}}, "format"),
        "unknown option": (own | {"flags": {"restore": {"dbname": "x"}}}, "no option 'dbname'"),
        "no options": (own | {"flags": {"dump": ["--file=/tmp/x"]}}, "JSON object"),
    }


QUEUES = {"backup": backup_payloads, "restore": restore_payloads, "migration": migration_payloads}


@pytest.mark.parametrize("queue", QUEUES)
def test_job_with_another_users_objects_or_invalid_options_fails_before_any_tool_runs(
    theirs: TwoAccounts, no_tool: Callable[[], NoTool], queue: str
) -> None:
    files, tools = victim_files(theirs), no_tool()
    for name, (payload, words) in QUEUES[queue](theirs).items():
        row = run(theirs.eve, queue, payload)
        assert row.status == "failed", name
        assert words in row.error, (name, row.error)
        assert "Internal error" not in row.error, (name, row.error)
        assert len(row.error) < 4000, name
        assert row.user_id == theirs.eve.pk
    assert tools.started == []
    assert victim_files(theirs) == files


def victim_files(their: TwoAccounts) -> set[tuple[str, int]]:
    folder = Path(their.backup.copies.get().storage.folder)
    return {(str(path), path.stat().st_size) for path in folder.rglob("*") if path.is_file()}


def test_sql_in_the_restore_role_option_is_treated_as_a_missing_role(
    restores: Restores, shop: Source
) -> None:
    backup = restores.backups.take(shop.url, {}, name="shop")
    name = restores.target(shop.server, "CREATE TABLE precious AS SELECT 1 AS n")
    at = restores.at(shop.server, name)
    for role in ("postgres; DROP TABLE precious", '"; DROP TABLE precious; --', "--file=/tmp/x"):
        row: RestoreJob = restores.take(at, backup, "existing", name, {"role": role})
        assert row.status == "failed"
        assert "no role" in (row.error or "")
    assert number(shop.server, name, "SELECT n FROM precious") == 1


def test_retention_ignores_other_users_backups_with_a_forged_schedule_id(
    ada: Belongings, eve: Belongings
) -> None:
    schedule = Schedule.objects.create(
        user=ada.user, database=ada.database, name="nightly", cron_expression="0 3 * * *", keep_last=1
    )
    hers = stored_backup(ada.database, ada.storage, schedule_id=schedule.id)
    forged = [stored_backup(eve.database, eve.storage, schedule_id=schedule.id) for _ in range(2)]
    misplaced = stored_backup(eve.database, ada.storage, schedule_id=schedule.id)
    prune_schedule(schedule)
    states = {each.pk: each.copies.get().state for each in (hers, *forged, misplaced)}
    assert set(states.values()) == {"good"}
