"""An undo, a redo or a drop that is cut off between the server and the row: what is kept is told later."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from django.db import InterfaceError
from psycopg import sql

from jobs.models import RestoreJob
from jobs.restore import undo as restore_undo
from jobs.restore.reconcile import reconcile_interrupted_undos
from jobs.restore.undo import drop_previous, redo, undo
from jobs.services import ServiceError
from tests import servers
from tests.backup.conftest import Source, in_a_thread
from tests.restore.conftest import Restores, completed, databases, number
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

OLD = "CREATE TABLE orders AS SELECT -n AS n FROM generate_series(1, 30) AS n"
WHICH = "SELECT min(n) FROM orders"
BEFORE, AFTER = -30, 1


@pytest.fixture
def server() -> servers.TestServer:
    return servers.get(17)


@pytest.fixture
def row(restores: Restores, shop: Source, server: servers.TestServer) -> RestoreJob:
    """A database was replaced, and is kept."""
    backup = restores.backups.take(shop.url, {}, name="shop")
    name = restores.target(server, OLD)
    return completed(restores.take(restores.at(server, name), backup, "replace", name))


def cut_off(*_: Any) -> None:
    raise InterfaceError("connection already closed")


def begin(row: RestoreJob, act: Any, writes: str) -> None:
    """Does what `act` does but the writing of its row."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(restore_undo, writes, cut_off)
        with pytest.raises(InterfaceError):
            act(row, by=row.user)
    row.refresh_from_db()
    assert row.kept_name not in databases(servers.get(17)), "what the row says is not so any more"


@pytest.mark.parametrize("told", ["by the duty", "to who would drop it"])
def test_an_undo_and_a_redo(row: RestoreJob, server: servers.TestServer, told: str) -> None:
    for act, now, aside in ((undo, BEFORE, AFTER), (redo, AFTER, BEFORE)):
        begin(row, act, "record_swap")
        assert number(server, row.target_name, WHICH) == now
        if told == "by the duty":
            in_a_thread(reconcile_interrupted_undos)
        else:
            with pytest.raises(ServiceError, match="interrupted undo or redo"):
                drop_previous(row, by=row.user)
        row.refresh_from_db()
        assert number(server, row.kept_name or "", WHICH) == aside
        assert (row.undone_at is None, row.changing) == (act is redo, False)
    drop_previous(row, by=row.user)
    assert not [found for found in databases(server) if found.startswith(f"{row.target_name}_")]


def test_an_undo_whose_target_was_replaced_before_it_was_told(
    restores: Restores, row: RestoreJob, server: servers.TestServer
) -> None:
    """What it put aside is known to nobody else, and could never be dropped."""
    begin(row, undo, "record_swap")
    assert row.backup is not None
    assert row.database is not None
    # Within the same second, the next restore would reuse the name that the undo has freed.
    until(lambda: f"{datetime.now(UTC):%H%M%S}" != (row.kept_name or "")[-6:], "the next second")
    completed(restores.take(row.database, row.backup, "replace", row.target_name))
    in_a_thread(reconcile_interrupted_undos)
    row.refresh_from_db()
    assert "_undone_" in (row.kept_name or "")
    assert (number(server, row.kept_name or "", WHICH), row.changing) == (AFTER, False)
    for one in RestoreJob.objects.exclude(kept_name=None):
        drop_previous(one, by=one.user)
    assert not [found for found in databases(server) if found.startswith(f"{row.target_name}_")]


def test_without_room_in_scratch_it_is_told_later(row: RestoreJob, settings: Any, tmp_path: Path) -> None:
    RestoreJob.objects.filter(id=row.id).update(changing=True)
    settings.SCRATCH_FOLDER = tmp_path / "file" / "scratch"
    (tmp_path / "file").touch()
    in_a_thread(reconcile_interrupted_undos)
    with pytest.raises(ServiceError, match=r"temporary directory .* cannot be used"):
        undo(row, by=row.user)
    row.refresh_from_db()
    assert row.changing


@pytest.mark.parametrize("told", ["by the duty", "to who drops it again"])
def test_a_drop(row: RestoreJob, server: servers.TestServer, told: str) -> None:
    begin(row, drop_previous, "clear_previous")
    if told == "by the duty":
        in_a_thread(reconcile_interrupted_undos)
    else:
        drop_previous(row, by=row.user)
    row.refresh_from_db()
    assert (row.kept_name, row.kept_oid, row.kept_until, row.changing) == (None, None, None, False)
    assert number(server, row.target_name, WHICH) == AFTER


def test_a_drop_that_the_server_broke_off_in_the_middle(row: RestoreJob, server: servers.TestServer) -> None:
    """It is invalid then: nobody gets in, and all that can be done is to drop it."""
    kept = row.kept_name or ""
    RestoreJob.objects.filter(id=row.id).update(changing=True)
    half = sql.SQL("UPDATE pg_database SET datconnlimit = -2 WHERE datname = {}")
    server.execute(half.format(sql.Literal(kept)))
    in_a_thread(reconcile_interrupted_undos)
    row.refresh_from_db()
    assert (row.kept_name, row.kept_oid, row.kept_until, row.changing) == (None, None, None, False)
    assert kept not in databases(server)
    assert number(server, row.target_name, WHICH) == AFTER


def test_what_was_cut_off_before_anything_happened_is_forgotten(
    row: RestoreJob, server: servers.TestServer
) -> None:
    kept = row.kept_name
    RestoreJob.objects.filter(id=row.id).update(changing=True)
    in_a_thread(reconcile_interrupted_undos)
    row.refresh_from_db()
    assert (row.changing, row.kept_name, row.undone_at) == (False, kept, None)
    assert number(server, row.target_name, WHICH) == AFTER


@pytest.mark.parametrize("act", [drop_previous, undo])
def test_who_waited_while_another_one_dropped_it_is_told(
    row: RestoreJob, server: servers.TestServer, act: Any
) -> None:
    seen_before = RestoreJob.objects.get(id=row.id)
    drop_previous(row, by=row.user)
    with pytest.raises(ServiceError, match=r"has no previous database|no longer the ones that this job"):
        act(seen_before, by=row.user)
    row.refresh_from_db()
    assert (row.kept_name, row.changing) == (None, False)
    assert number(server, row.target_name, WHICH) == AFTER
