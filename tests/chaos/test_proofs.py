"""Each proof fails where what it proves is not so."""

from __future__ import annotations

import hashlib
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

from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, RestoreJob, Storage
from schedules.models import Schedule
from tests import s3server, servers
from tests.chaos import ledger
from tests.chaos.invariants import _held_by_nobody
from tests.chaos.live import Page
from tests.chaos.proofs import jobs, leftovers, stored, targets
from tests.chaos.servers import Server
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


def scenery(**values: Any) -> Any:
    nothing: dict[str, Any] = {"promised": set(), "forgotten": set(), "slots": set(), "sources": {}}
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
def test_a_second_run_needs_its_reason(lines: list[tuple[str, str]], problem: str) -> None:
    found = jobs.broken_story(lines)
    assert problem in found
    assert bool(found) == bool(problem)


def test_a_job_that_is_lost_or_has_two_verdicts_or_histories_is_told() -> None:
    def told(**broken: Any) -> str:
        one = job()
        for name, value in broken.items():
            setattr(one, name, value)
        return "; ".join(jobs.lost_or_undecided(scenery(), {ONE: one}))

    assert told() == ""
    assert "has no history" in told(rows=[])
    assert "2 histories" in told(rows=job().rows * 2)
    assert "not in the queue" in told(queued=None)
    assert "the verdicts ['completed', 'failed']" in told(lines=[*GOOD, ("failed", "")])
    assert "running in its history" in told(rows=job("running").rows)
    assert "has no end" in told(rows=job(completed_at=None).rows)
    assert "nothing says why" in told(queued=job("failed").queued)
    assert list(jobs.lost_or_undecided(scenery(promised={TWO}), {ONE: job()}))


def test_a_slot_without_a_job_is_told(user: User) -> None:
    with psycopg.connect(database_url(), autocommit=True) as session:
        database = Database.objects.create(user=user, name="shop")
        schedule = Schedule.objects.create(user=user, database=database, name="n", cron_expression="@daily")
        assert list(jobs.slots(scenery(slots={(schedule.pk, NOW)}), session))
        QueuedJob.objects.create(queue="backup", user=user, schedule_id=schedule.pk, slot=NOW)
        assert not list(jobs.slots(scenery(slots={(schedule.pk, NOW)}), session))


def test_two_writers_and_a_run_that_lives_on_are_told() -> None:
    early, late = Session(ONE, 1, NOW, False), Session(ONE, 2, NOW + timedelta(seconds=9), True)
    other = Session(TWO, 3, NOW, True)
    once, twice = {ONE: [NOW], TWO: [NOW]}, {ONE: [NOW, NOW + timedelta(seconds=5)], TWO: [NOW]}
    assert not two_writers([("shop", frozenset({early, late}))], once)
    assert two_writers([("shop", frozenset({early, late}))], twice)
    assert two_writers([("shop", frozenset({late, other}))], once)
    assert not two_writers([("shop", frozenset({early, other}))], once)


def test_the_watch_sees_writers_and_who_holds_too_much(user: User, enqueue: Enqueue) -> None:
    watch = Watch(scenery(), SimpleNamespace())  # type: ignore[arg-type]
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
    assert two_writers(watch._seen, {ONE: [NOW], TWO: [NOW]})


def test_a_page_that_shows_what_is_not_so_or_hears_of_another_is_told(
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


@pytest.fixture
def copy(user: User, tmp_path: Path) -> BackupCopy:
    storage = Storage.objects.create(user=user, name="nas", kind="folder", folder=str(tmp_path / "nas"))
    key, content = "shop/20260101T000000Z_shop_12345678-1234.dump", b"of the backup"
    for name in (key, f"{key}.json"):
        path = tmp_path / "nas" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    facts = {"size": len(content), "sha256": hashlib.sha256(content).hexdigest()}
    backup = BackupJob.objects.create(
        user=user, database_name="shop", status="completed", storage_key=key, **facts
    )
    return BackupCopy.objects.create(backup=backup, storage=storage, storage_key=key, state="good", **facts)


def test_a_copy_that_is_damaged_lost_or_unknown_is_told(copy: BackupCopy, tmp_path: Path) -> None:
    scene, artifact = scenery(), tmp_path / "nas" / copy.storage_key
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


def test_a_copy_that_is_not_made_and_an_open_upload_are_told(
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


def test_a_job_that_nobody_holds_any_more_is_told(enqueue: Enqueue) -> None:
    held = {"status": "active", "claim_id": ONE, "locked_by": "host:1:backup:a"}
    enqueue(**held, heartbeat_at=datetime.now(UTC))
    assert not list(_held_by_nobody())
    QueuedJob.objects.update(heartbeat_at=datetime.now(UTC) - timedelta(minutes=1))
    assert "who is silent" in next(_held_by_nobody())


def test_what_a_job_is_said_to_have_made_or_kept_and_is_not_so_is_told(server: Server, user: User) -> None:
    scene = scenery()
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
    assert not list(targets.whole(scene))
    BackupJob.objects.update(completed_at=began - timedelta(hours=1))
    assert "is newer than the backup's end" in next(targets.whole(scene))
    RestoreJob.objects.update(landed_oid=1, kept_name="copy_before", kept_oid=2)
    assert f"job {row.pk} keeps copy_before, which is not there" in next(targets.whole(scene))
    RestoreJob.objects.update(
        mode="new", status="failed", error='The database "copy" already exists and contains 3 tables'
    )
    assert "which no other job has made" in next(targets.own_work_taken_for_anothers())


def test_what_is_left_at_a_server_and_what_is_torn_there_is_told(server: Server) -> None:
    scene = scenery()
    scene.stage.servers = [server]
    look: Callable[[str], list[str]] = lambda query: list(leftovers.asked(scene, query))  # noqa: E731
    assert not look(leftovers.SESSIONS) + look(leftovers.TEMPORARY) + list(targets.whole(scene))
    for name in ("pgbr_0123", "copy_before_20260101_000000"):
        server.itself.create_database(name)
    assert look(leftovers.TEMPORARY)
    with psycopg.connect(server.itself.superuser_url("pgbr_0123"), application_name=f"pgbr/{ONE}") as session:
        session.execute("CREATE TABLE goods (n int)")
        session.commit()
        assert look(leftovers.SESSIONS)
    found = "; ".join(targets.whole(scene))
    assert "a part is missing" in found
    assert "was kept, and no job knows of it" in found


def test_scratch_files_and_tools_are_told(tmp_path: Path) -> None:
    tool = tmp_path / "pg_dump"
    shutil.copy(shutil.which("sleep") or "", tool)
    assert not list(leftovers.tools([tmp_path]))
    with subprocess.Popen([tool, "60"], env={"PGSERVICEFILE": str(tmp_path / "x")}) as process:
        try:
            assert until(lambda: list(leftovers.tools([tmp_path])), "it runs")
        finally:
            process.kill()
    scene = scenery()
    scene.stage.scratch = tmp_path
    scene.stage.workers[0].scratch = tmp_path / "scratch"
    (tmp_path / "scratch").mkdir()
    before = list(leftovers.scratch_files(scene))
    (tmp_path / "scratch" / "restore-1").mkdir()
    assert len(list(leftovers.scratch_files(scene))) == len(before) + 1
    assert leftovers.still(lambda: leftovers.scratch_files(scene), 0.1)


def test_secrets_and_defects_in_logs_are_told(tmp_path: Path, user: User) -> None:
    scene, log = scenery(), tmp_path / "web.log"
    scene.stage.log_folder, scene.stage.logs = tmp_path, lambda: [log]
    outage = "    psycopg.OperationalError: server closed\n    \\tthe connection"
    with psycopg.connect(database_url(), autocommit=True) as session:
        log.write_text(f"ERROR Service Unavailable\n    Traceback (most…\n{outage}\nINFO on it goes\n")
        assert not list(leftovers.told(scene, session))
        for line in (
            f"url {servers.PASSWORDS['restorer']}", f"key {settings.SECRET_KEY}",
            f"dsn {connection.settings_dict['PASSWORD']}", "failed with an internal error",
            f"ERROR Internal Server Error\n{outage}\n    ValueError: no",
        ):  # fmt: skip
            log.write_text(f"{line}\n")
            assert list(leftovers.told(scene, session)), line
        log.write_text("")
        QueuedJob.objects.create(user=user, queue="backup", last_error="x re:storer", payload={})
        assert list(leftovers.told(scene, session))
