"""What holds for every connection to our own database."""

from __future__ import annotations

import threading

import pytest
from django.db import connection, transaction
from django.db.utils import Error

from jobs.catalog.storages import default_storage
from jobs.db import connections
from jobs.models import Storage
from tests.backup.conftest import in_a_thread

pytestmark = pytest.mark.django_db(transaction=True)


def test_who_freezes_in_a_transaction_loses_its_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "IDLE_SECONDS", 0.3)
    storage, holds, thaw = default_storage(), threading.Event(), threading.Event()
    errors: list[Error] = []

    def freeze() -> None:
        try:
            with transaction.atomic():
                Storage.objects.select_for_update().get(id=storage.id)
                holds.set()
                thaw.wait(20)
                Storage.objects.get(id=storage.id)
        except Error as error:
            errors.append(error)
        finally:
            connection.close()

    frozen = threading.Thread(target=freeze)
    frozen.start()
    try:
        assert holds.wait(20)
        with connection.cursor() as cursor:
            cursor.execute("SET lock_timeout = '15s'")
        assert Storage.objects.filter(id=storage.id).update(name="taken") == 1
    finally:
        thaw.set()
        frozen.join()
        connection.close()
    assert [connections.is_outage(error) for error in errors] == [True]


def test_a_minute_is_allowed() -> None:
    connection.close()
    with connection.cursor() as cursor:
        cursor.execute("SHOW idle_in_transaction_session_timeout")
        assert cursor.fetchone() == ("1min",)


def test_the_server_compiles_nothing_for_us() -> None:
    """The first page with 10,000 schedules took 2.0 s on Debian's server, of which 0.4 s without JIT."""
    connection.close()
    with connection.cursor() as cursor:
        cursor.execute("SHOW jit")
        assert cursor.fetchone() == ("off",)


@pytest.mark.parametrize(("probe_after", "pauses"), [(0.0, []), (3600.0, [1.0])])
def test_a_session_that_died_costs_one_more_try_just_after_its_use_and_none_later(
    monkeypatch: pytest.MonkeyPatch, probe_after: float, pauses: list[float]
) -> None:
    monkeypatch.setattr(connections, "PROBE_AFTER_SECONDS", probe_after)
    monkeypatch.setattr(connections, "backoff_delay", lambda _failures: 1.0)
    waited: list[float] = []

    def pid() -> int:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            return int(cursor.fetchone()[0])

    def pause(seconds: float) -> bool:
        waited.append(seconds)
        return False

    def work() -> None:
        dead = connections.retry_on_outage(pid, lambda _seconds: True)
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(%s, 5000)", [dead])
        assert connections.retry_on_outage(pid, pause) != dead
        connections.close_shared_connection()
        connection.close()

    in_a_thread(work)
    assert waited == pauses
