from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from glob import glob
from pathlib import Path

import psycopg
import pytest
from django.conf import settings
from psycopg import sql

from dashboard.management.demo import compare, mistake, sample
from jobs.models import BackupJob, Database, DestructiveNotice, Notification, PitrServer, RestoreJob, Storage
from jobs.models.notification import EventKind
from jobs.runtime import scratch
from pgbr.embedded import server as embedded
from pgbr.postgres.servers.free_port import free_port
from tests.dashboard.management.conftest import Call
from tests.environment import STATE
from tests.processes import mentioning, read_proc, working_directories
from tests.waiting import PATIENCE, until
from tests.workers import CHECKOUT, database_url, process_environment

pytestmark = pytest.mark.slow

SKIP_THE_REVERT = """
from django.core.management import call_command
from dashboard.management.demo import mistake
mistake._revert = lambda *_: None
call_command("demo")
"""


@pytest.mark.django_db(transaction=True)
def test_demo_backs_up_restores_and_compares(
    manage: Call, call: Call, superuser: object, own_server: None, tmp_path: Path
) -> None:
    events = [f"--event={kind}" for kind in EventKind.values]
    added = call("channel", "add", "all", "--address", f"http://127.0.0.1:{free_port()}/", *events)
    assert added.code == 0, added

    said = manage("demo")

    assert said.code == 0, said
    backup = BackupJob.objects.get()
    assert f"backup    {backup.id}" in said.out
    assert f"size      {backup.size} bytes" in said.out
    assert f"sha256    {backup.sha256}" in said.out
    assert "public.order_lines           50,000        50,000  same" in said.out
    assert "DIFFERENT" not in said.out
    assert backup.user.username == "demo"
    assert not backup.user.has_usable_password()

    assert RestoreJob.objects.get().status == "completed"

    assert re.search(r"deleted id=45 in public.orders.*\s+customer: 'customer45@example.org'", said.out)
    assert "public.order_lines: 2,500 rows inserted" in said.out
    assert re.search(r"manage.py repair shop --transaction \S+ --yes", said.out)
    assert compared_rows(said.out) == [
        ("deleted by mistake", "3,750", "3,750", "same"),
        ("written afterwards", "300", "300", "same"),
        ("untouched", "11,250", "11,250", "same"),
        ("any others", "0", "0", "same"),
    ]
    assert "manage.py undo" not in said.out
    assert said.out.splitlines()[-1].startswith("Next: ")
    assert_nothing_is_left()

    # A second run replaces the copy. Ctrl-C ends it while the temporary server is being created.
    with running_demo(tmp_path) as (demo, output):
        wait_for(demo, lambda: any(STATE.glob("scratch/demo-*/server/data*")))
        os.killpg(demo.pid, signal.SIGINT)
        assert demo.wait(PATIENCE) == 130, output()
    assert_nothing_is_left()
    assert Database.objects.count() == 1
    assert sorted(RestoreJob.objects.values_list("mode", "kept_name")) == [("new", None), ("replace", None)]
    assert databases_of_the_demo() == [sample.SOURCE, sample.COPY]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_during_the_revert_leaves_nothing(
    number: int, transactional_db: None, own_server: None, tmp_path: Path
) -> None:
    with running_demo(tmp_path) as (demo, output):
        wait_for(demo, lambda: "\nrevert" in output())  # The history also starts a temporary server.
        wait_for(demo, is_replaying)
        assert temporary_processes()
        assert any(STATE.glob("scratch/demo-*/server/data/pg_replslot/pgbr*"))
        if number == signal.SIGINT:  # A terminal signals the whole group, and does so for each Ctrl-C.
            until(lambda: press_ctrl_c(demo), "the demo has exited")
            assert demo.returncode in (130, -signal.SIGINT), output()
        else:
            demo.terminate()
            assert demo.wait(PATIENCE) == -signal.SIGTERM, output()
    assert "Nothing is missing" not in output()
    assert_nothing_is_left()


def test_sweep_removes_what_a_killed_demo_left(
    transactional_db: None, own_server: None, tmp_path: Path
) -> None:
    with running_demo(tmp_path) as (demo, output):
        wait_for(demo, lambda: "\nmistake" in output())
        assert scratch.sweep_orphans() == 0
        demo.kill()
        demo.wait()
    until(lambda: not any("runworker" in line for line in temporary_processes()), "the worker has stopped")

    assert scratch.sweep_orphans() == 1
    until(lambda: not temporary_processes(), "the last command has ended")
    scratch.sweep_orphans()
    assert_nothing_is_left()


def test_demo_fails_if_the_rows_do_not_come_back(manage: Call, own_server: None) -> None:
    said = manage("shell", "--command", SKIP_THE_REVERT)

    assert said.code == 1, said
    assert compared_rows(said.out)[0] == ("deleted by mistake", "3,750", "0", "DIFFERENT")
    assert "Nothing is missing" not in said.out
    assert "The demo failed: the repaired tables differ" in said.err
    assert_nothing_is_left()


@pytest.mark.parametrize(
    ("damage", "differing"),
    [
        ("SELECT", []),
        ("DELETE FROM order_lines WHERE id = 1", ["earlier"]),
        ("DELETE FROM orders WHERE id = 5", ["later"]),
        ("UPDATE order_lines SET price = 0 WHERE id = 1", ["earlier", "any others"]),
        ("INSERT INTO orders VALUES (99, '', '')", ["any others"]),
    ],
)
def test_row_comparison_detects_missing_changed_and_extra_rows(
    db: None, damage: str, differing: list[str]
) -> None:
    with psycopg.connect(database_url()) as session, session.transaction(force_rollback=True):
        session.execute(mistake.SCHEMA_SQL)
        session.execute(mistake.ADD_ORDERS_SQL, [4])
        earlier = compare.read_rows(session, mistake.TABLES)
        session.execute(mistake.ADD_ORDERS_SQL, [1])
        groups = {"earlier": earlier, "later": compare.read_rows(session, mistake.TABLES) - earlier}
        session.execute(damage)
        results = compare.compare_rows(groups, compare.read_rows(session, mistake.TABLES))

    assert [each.group for each in results if not each.same] == differing


def compared_rows(output: str) -> list[tuple[str, ...]]:
    return re.findall(r"^  ([a-z ]+?) +([\d,]+) +([\d,]+)  (\w+)$", output, re.MULTILINE)


@contextmanager
def running_demo(folder: Path) -> Iterator[tuple[subprocess.Popen[bytes], Callable[[], str]]]:
    """Run the demo in its own process group, as a shell does. Yield it and a reader of its output."""
    log = folder / "demo.log"
    with log.open("wb") as file:
        demo = subprocess.Popen(
            [sys.executable, "manage.py", "demo"],
            cwd=CHECKOUT,
            env=process_environment(),
            stdout=file,
            stderr=file,
            process_group=0,
        )
    try:
        yield demo, log.read_text
    finally:
        demo.terminate()
        demo.wait(PATIENCE)


def wait_for(demo: subprocess.Popen[bytes], condition: Callable[[], bool]) -> None:
    # The demo runs several jobs before its revert.
    until(
        lambda: demo.poll() is not None or condition(), "the demo has come far enough", seconds=3 * PATIENCE
    )
    assert demo.returncode is None


def press_ctrl_c(demo: subprocess.Popen[bytes]) -> bool:
    """Send SIGINT to the demo's process group, and return whether the demo has exited."""
    os.killpg(demo.pid, signal.SIGINT)
    return demo.poll() is not None


def is_replaying() -> bool:
    """Return whether the repair has begun to set up its own temporary server."""
    return bool(glob(f"{STATE}/scratch/demo-*/scratch/**/server/data", recursive=True))


def temporary_processes() -> list[str]:
    """Return the command lines of the processes that refer to the demo's temporary instance."""
    prefix = f"{STATE}/scratch/demo-"
    found = mentioning(prefix)
    for pid, where in working_directories().items():
        if prefix in where:
            found[pid] = read_proc(pid, "cmdline")
    return list(found.values())


def assert_nothing_is_left() -> None:
    """Check that only the backup and restore of the demo's first part have left traces."""
    assert temporary_processes() == []
    assert list(STATE.glob("scratch/*demo-*")) == []
    assert list(Database.objects.values_list("name", flat=True)) == ["demo"]
    assert Storage.objects.count() == 1
    for model in (PitrServer, Notification, DestructiveNotice):
        assert not model.objects.exists()
    with sample.connect(embedded.superuser(STATE)) as session:
        assert session.execute("TABLE pg_replication_slots").fetchall() == []


@pytest.fixture
def own_server() -> Iterator[None]:
    """Stop the separate embedded server that the demo's process starts."""
    yield
    embedded.stop(STATE)


def databases_of_the_demo() -> list[str]:
    """Return the names of the databases that the demo's role owns."""
    with sample.connect(embedded.superuser(STATE)) as session:
        query = "SELECT datname FROM pg_database WHERE pg_get_userbyid(datdba) = %s ORDER BY datname"
        return [str(name) for (name,) in session.execute(query, [sample.ROLE]).fetchall()]


@contextmanager
def copy_of(role: str) -> Iterator[sample.DemoServer]:
    """The demo's server, with an empty database in the place of the copy."""
    with sample.prepare_server(settings.PGBR_HOME) as server:
        pass
    name = sql.Identifier(sample.COPY)
    with sample.connect(server.superuser) as session:
        session.execute(sql.SQL("DROP DATABASE IF EXISTS {}").format(name))
        session.execute(sql.SQL("CREATE DATABASE {} OWNER {}").format(name, sql.Identifier(role)))
    try:
        yield server
    finally:
        with sample.connect(server.superuser) as session:
            session.execute(sql.SQL("DROP DATABASE {}").format(name))


def test_demo_comparison_detects_a_missing_table_and_differing_indexes(db: None) -> None:
    with copy_of(sample.ROLE) as server:
        ours, theirs = (sample.connect(server.role_connection(name)) for name in (sample.COPY, sample.COPY))
        with ours, theirs:
            ours.execute("CREATE TABLE t AS SELECT generate_series(1, 3) AS n")
            assert all(line.same for line in compare.compare_tables(ours, theirs))
            with sample.connect(server.role_connection(sample.SOURCE)) as source:
                (line,) = [line for line in compare.compare_tables(ours, source) if line.name == "public.t"]
                assert (line.source_rows, line.copy_rows, line.same) == (3, -1, False)
                assert compare.compare_definitions(ours, source)["indexes"][1] is False


def test_demo_refuses_to_replace_a_database_that_another_role_owns(db: None) -> None:
    with (
        copy_of("pgbr") as server,
        pytest.raises(sample.DemoFailed, match="belongs to pgbr"),
        sample.prepare_server(settings.PGBR_HOME),
    ):
        pass
    assert not sample.database_exists(server, sample.COPY)
