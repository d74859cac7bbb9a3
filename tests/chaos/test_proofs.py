"""Each invariant check of the chaos runs detects a violation of its invariant."""

from __future__ import annotations

import random
import shutil
import subprocess
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from django.conf import settings
from django.contrib.auth.models import User
from django.db import connection

from jobs.catalog.storages import default_storage
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, RestoreJob, Storage
from schedules.models import Schedule
from tests import s3server, servers
from tests.chaos import ledger
from tests.chaos.copies import copy as copy
from tests.chaos.invariants import _stale_jobs
from tests.chaos.live import Page
from tests.chaos.proofs import jobs, leftovers, stored, targets
from tests.chaos.servers import Server
from tests.chaos.stage import emptied_default_storage
from tests.chaos.watching import Session, Watch, two_writers
from tests.conftest import Enqueue
from tests.waiting import until
from tests.workers import database_url

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ONE, TWO = uuid.uuid4(), uuid.uuid4()
NOW = datetime.now(UTC)
WHY = "the worker died"
GOOD = [("enqueued", ""), ("claimed", ""), ("stalled", WHY), ("claimed", ""), ("completed", "")]


def job(status: str = "completed", **columns: Any) -> jobs.Job:
    row = {"status": status, "error": None, "completed_at": NOW, "schedule_id": None, "user_id": 1}
    return jobs.Job({**row, **columns}, [{**row, **columns}], list(GOOD))


def fake_scene(**values: Any) -> Any:
    nothing: dict[str, Any] = {"promised": set(), "forgotten": set(), "slots": set(), "sources": {}}
    nothing["deleted_writes"] = []
    stage = SimpleNamespace(workers=[SimpleNamespace(concurrency=2)], servers=[], databases=[], targets=[])
    return SimpleNamespace(**({"stage": stage} | nothing | values))


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (GOOD, ""),
        ([("enqueued", ""), ("cancel_requested", ""), ("cancelled", "")], ""),
        (GOOD[1:], "never enqueued"),
        ([*GOOD, ("claimed", "")], "claimed follows completed"),
        ([*GOOD, ("failed", "")], "failed follows completed"),
        ([GOOD[0], GOOD[1], GOOD[1]], "claimed follows claimed"),
        ([*GOOD[:2], ("handed_back", ""), ("claimed", "")], "handed_back without a reason"),
    ],
)
def test_chaos_check_rejects_timelines_with_illegal_order_or_unexplained_reruns(
    lines: list[tuple[str, str]], problem: str
) -> None:
    found = jobs.timeline_error(lines)
    assert problem in found
    assert bool(found) == bool(problem)


def test_chaos_check_reports_lost_jobs_and_conflicting_statuses_or_history_rows() -> None:
    def problems_with(**broken: Any) -> str:
        one = job()
        for name, value in broken.items():
            setattr(one, name, value)
        return "; ".join(jobs.lost_or_undecided(fake_scene(), {ONE: one}))

    assert problems_with() == ""
    assert "has no history" in problems_with(rows=[])
    assert "2 histories" in problems_with(rows=job().rows * 2)
    assert "not in the queue" in problems_with(queued=None)
    assert "the verdicts ['completed', 'failed']" in problems_with(lines=[*GOOD, ("failed", "")])
    assert "running in its history" in problems_with(rows=job("running").rows)
    assert "has no end" in problems_with(rows=job(completed_at=None).rows)
    assert "nothing says why" in problems_with(queued=job("failed").queued)
    assert list(jobs.lost_or_undecided(fake_scene(promised={TWO}), {ONE: job()}))


def test_chaos_check_reports_a_scheduled_time_without_a_job(user: User) -> None:
    with psycopg.connect(database_url(), autocommit=True) as session:
        database = Database.objects.create(user=user, name="shop")
        schedule = Schedule.objects.create(user=user, database=database, name="n", cron_expression="@daily")
        assert list(jobs.slots(fake_scene(slots={(schedule.pk, NOW)}), session))
        QueuedJob.objects.create(queue="backup", user=user, schedule_id=schedule.pk, slot=NOW)
        assert not list(jobs.slots(fake_scene(slots={(schedule.pk, NOW)}), session))


def test_chaos_check_reports_two_jobs_or_attempts_writing_to_one_database() -> None:
    early, late = Session(ONE, 1, NOW, False), Session(ONE, 2, NOW + timedelta(seconds=9), True)
    other = Session(TWO, 3, NOW, True)
    once, twice = {ONE: [NOW], TWO: [NOW]}, {ONE: [NOW, NOW + timedelta(seconds=5)], TWO: [NOW]}
    assert not two_writers([("shop", frozenset({early, late}))], once)
    assert two_writers([("shop", frozenset({early, late}))], twice)
    assert two_writers([("shop", frozenset({late, other}))], once)
    assert not two_writers([("shop", frozenset({early, other}))], once)


def test_chaos_monitor_detects_overloaded_workers_status_mismatches_and_two_writers(
    user: User, enqueue: Enqueue
) -> None:
    watch = Watch(fake_scene(), SimpleNamespace())  # type: ignore[arg-type]
    for n in range(3):
        columns = {"claim_id": uuid.uuid4(), "locked_by": "host:1:backup:a", "heartbeat_at": NOW}
        enqueue(status="active" if n else "pending", **(columns if n else {}))
    with psycopg.connect(database_url(), autocommit=True) as session:
        watch.look_at_queue(session)
        assert not watch.seen_in_the_queue
        assert watch.trouble(session), "claims that no timeline tells of"
        QueuedJob.objects.update(status="active", claim_id=ONE, locked_by="host:1:backup:a", heartbeat_at=NOW)
        row = QueuedJob.objects.order_by("created_at")[0]
        BackupJob.objects.create(id=row.pk, user=user, database_name="shop", status="failed")
        watch.look_at_queue(session)
    assert any("holds 3 jobs" in one for one in watch.seen_in_the_queue)
    assert any("active in the queue and failed" in one for one in watch.seen_in_the_queue)
    server = servers.get(17)
    name = f"watched_{uuid.uuid4().hex[:8]}"
    url = server.create_database(name)
    with (
        psycopg.connect(url, application_name=f"pgbr/{ONE}") as one,
        psycopg.connect(url, application_name=f"pgbr/{TWO}") as two,
        psycopg.connect(server.superuser_url(), autocommit=True) as root,
    ):
        one.execute("CREATE TABLE a (n int)")
        two.execute("CREATE TABLE b (n int)")
        watch.look_at_target(root)
    server.drop_database(name)
    own = [seen for seen in watch._seen if seen[0] == name]  # Other processes run jobs on this server too.
    assert two_writers(own, {ONE: [NOW], TWO: [NOW]})


def test_chaos_check_reports_live_pages_with_wrong_statuses_or_other_users_jobs(
    user: User, other_user: User, enqueue: Enqueue
) -> None:
    row, page = enqueue(), Page(SimpleNamespace(), user, "")  # type: ignore[arg-type]
    with psycopg.connect(database_url(), autocommit=True) as session:
        assert "not there; it is pending" in page.differences(session)[0]
        page.shown[row.pk] = "pending"
        page.heard.add(row.pk)
        assert not page.differences(session) + page.strangers(session, set())
        QueuedJob.objects.update(status="cancelled", user=other_user)
        assert page.strangers(session, set())


def test_chaos_check_reports_corrupt_missing_orphaned_and_partial_backup_files(
    copy: BackupCopy, tmp_path: Path
) -> None:
    scene, artifact = fake_scene(), tmp_path / "nas" / copy.storage_key
    assert not [*stored.damaged(scene), *stored.differences(copy.storage)]
    artifact.write_bytes(b"something else")
    assert "recorded is" in next(stored.damaged(scene))
    artifact.unlink()
    assert "missing" in next(stored.damaged(scene))
    assert "is not there" in next(stored.differences(copy.storage))
    artifact.with_name("another.dump").write_bytes(b"x")
    artifact.with_name(".x.part").write_bytes(b"x")
    assert any("no row knows shop/another.dump" in one for one in stored.differences(copy.storage))
    assert any("unfinished file" in one for one in stored._unfinished())
    copy.delete()
    assert "no good copy" in next(stored.damaged(scene))


@pytest.mark.django_db
def test_chaos_run_starts_without_the_backups_of_earlier_tests(settings: Any, tmp_path: Path) -> None:
    settings.BACKUP_FOLDER = tmp_path
    (tmp_path / "goods").mkdir()
    (tmp_path / "goods" / "earlier.dump").write_bytes(b"x")
    assert list(stored.differences(default_storage())) == ["no row knows goods/earlier.dump"]
    assert not list(stored.differences(emptied_default_storage()))


@pytest.mark.parametrize(
    ("state", "schedule", "hours_later", "other_state", "is_reported"),
    [
        ("deleting", ONE, 1, "good", False),
        ("failed", ONE, 1, "good", True),
        ("deleting", TWO, 1, "good", True),
        ("deleting", ONE, -1, "good", True),
        ("deleting", ONE, 1, "deleting", True),
    ],
    ids=["superseded", "corrupt", "other schedule", "only an older backup", "both deleted"],
)
def test_chaos_check_accepts_a_deletion_in_progress_only_if_the_schedule_keeps_a_newer_backup(
    copy, state, schedule, hours_later, other_state, is_reported
):
    BackupJob.objects.update(schedule_id=ONE, started_at=NOW)
    BackupCopy.objects.update(state=state)
    other = BackupJob.objects.get()
    other.pk, other.schedule_id, other.storage_key = uuid.uuid4(), schedule, "other"
    other.started_at += timedelta(hours=hours_later)
    other.save(force_insert=True)
    facts = {"storage": copy.storage, "size": copy.size, "sha256": copy.sha256}
    BackupCopy.objects.create(backup=other, storage_key="other", state=other_state, **facts)

    message = f"the backup {copy.backup_id} is completed and has no good copy"
    assert (message in list(stored.damaged(fake_scene()))) is is_reported


def test_chaos_check_reports_failed_copies_and_open_multipart_uploads(
    copy: BackupCopy, s3_storage: Storage, user: User
) -> None:
    assert stored.settled()
    BackupCopy.objects.update(state="failed")
    assert not stored.settled()
    s3server.shared().client().create_multipart_upload(Bucket=s3_storage.bucket, Key="half")
    assert any("multipart upload" in one for one in stored._unfinished())


@pytest.fixture
def server() -> Iterator[Server]:
    made = Server(17)
    yield made
    made.proxy.refuse()
    servers.discard(made.itself)


def test_chaos_check_reports_an_active_job_with_a_stale_heartbeat(enqueue: Enqueue) -> None:
    held = {"status": "active", "claim_id": ONE, "locked_by": "host:1:backup:a"}
    enqueue(**held, heartbeat_at=datetime.now(UTC))
    assert not list(_stale_jobs())
    QueuedJob.objects.update(heartbeat_at=datetime.now(UTC) - timedelta(minutes=1))
    assert "who is silent" in next(_stale_jobs())


def test_chaos_check_reports_restore_records_that_disagree_with_the_target_server(
    server: Server, user: User
) -> None:
    scene = fake_scene()
    scene.stage.servers, scene.stage.targets = [server], [SimpleNamespace(name="copy")]
    scene.stage.at = {"copy": (server, "copy")}
    url = server.itself.create_database("copy")
    source = ledger.Source("shop", url, random.Random(1))  # noqa: S311
    source.create()
    scene.sources = {"shop": source}
    with psycopg.connect(url, autocommit=True) as session:
        (oid,) = session.execute("SELECT oid::int FROM pg_database WHERE datname = 'copy'").fetchone() or (0,)
    began = datetime.now(UTC)
    backup = BackupJob.objects.create(
        user=user, database_name="shop", started_at=began - timedelta(hours=2), completed_at=began
    )
    row = RestoreJob.objects.create(
        user=user, database_name="copy", target_name="copy", mode="replace", status="completed",
        landed_oid=oid, backup=backup, started_at=began, completed_at=began,
    )  # fmt: skip
    assert not list(targets.inconsistent_targets(scene))
    BackupJob.objects.update(completed_at=began - timedelta(hours=1))
    assert "is newer than the backup's end" in next(targets.inconsistent_targets(scene))
    scene.deleted_writes.append(RestoreJob(target_name="copy", mode="existing", completed_at=began))
    assert not list(targets.inconsistent_targets(scene))
    RestoreJob.objects.update(landed_oid=1, kept_name="copy_before", kept_oid=2)
    assert f"job {row.pk} keeps copy_before, which is not there" in next(targets.inconsistent_targets(scene))
    RestoreJob.objects.update(
        mode="new", status="failed", error='The database "copy" already exists and contains 3 tables'
    )
    assert "which no other job has made" in next(targets.unrecognized_own_databases())


def test_chaos_check_reports_leftover_sessions_and_leftover_or_incomplete_databases(server: Server) -> None:
    scene = fake_scene()
    scene.stage.servers = [server]
    look: Callable[[str], list[str]] = lambda query: list(leftovers.query_all_servers(scene, query))  # noqa: E731
    assert (
        not look(leftovers.SESSIONS) + look(leftovers.TEMPORARY) + list(targets.inconsistent_targets(scene))
    )
    for name in ("pgbr_0123", "copy_before_20260101_000000"):
        server.itself.create_database(name)
    assert look(leftovers.TEMPORARY)
    with psycopg.connect(server.itself.superuser_url("pgbr_0123"), application_name=f"pgbr/{ONE}") as session:
        session.execute("CREATE TABLE goods (n int)")
        session.commit()
        assert look(leftovers.SESSIONS)
    found = "; ".join(targets.inconsistent_targets(scene))
    assert "a part is missing" in found
    assert "was kept, and no job knows of it" in found


def test_chaos_check_reports_leftover_temporary_files_and_pg_dump_processes(tmp_path: Path) -> None:
    tool = tmp_path / "pg_dump"
    shutil.copy(shutil.which("sleep") or "", tool)
    assert not list(leftovers.tools([tmp_path]))
    with subprocess.Popen([tool, "60"], env={"PGSERVICEFILE": str(tmp_path / "x")}) as process:
        try:
            assert until(lambda: list(leftovers.tools([tmp_path])), "it runs")
        finally:
            process.kill()
    scene = fake_scene()
    scene.stage.scratch = tmp_path
    scene.stage.workers[0].scratch = tmp_path / "scratch"
    (tmp_path / "scratch").mkdir()
    before = list(leftovers.scratch_files(scene))
    (tmp_path / "scratch" / "restore-1").mkdir()
    assert len(list(leftovers.scratch_files(scene))) == len(before) + 1
    assert leftovers.remaining_after_wait(lambda: leftovers.scratch_files(scene), 0.1)


def test_chaos_check_reports_secrets_and_unexpected_tracebacks_in_logs(tmp_path: Path, user: User) -> None:
    scene, log = fake_scene(), tmp_path / "web.log"
    scene.stage.log_folder, scene.stage.logs = tmp_path, lambda: [log]
    outage = "    psycopg.OperationalError: server closed\n    \\tthe connection"
    with psycopg.connect(database_url(), autocommit=True) as session:
        log.write_text(f"ERROR Service Unavailable\n    Traceback (most…\n{outage}\nINFO on it goes\n")
        assert not list(leftovers.leaked_secrets_and_bugs(scene, session))
        for line in (
            f"url {servers.PASSWORDS['restorer']}", f"key {settings.SECRET_KEY}",
            f"dsn {connection.settings_dict['PASSWORD']}", "failed with an internal error",
            f"ERROR Internal Server Error\n{outage}\n    ValueError: no",
        ):  # fmt: skip
            log.write_text(f"{line}\n")
            assert list(leftovers.leaked_secrets_and_bugs(scene, session)), line
        log.write_text("")
        QueuedJob.objects.create(user=user, queue="backup", last_error="x re:storer", payload={})
        assert list(leftovers.leaked_secrets_and_bugs(scene, session))
