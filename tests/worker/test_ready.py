"""What a service manager is told, and when: whoever asks after it finds the worker at work."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from jobs.models import WorkerProcess
from tests.conftest import StartWorker
from tests.deploy.systemctl import Notified
from tests.proxy import Proxy
from tests.workers import database_url

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def notified() -> Iterator[Notified]:
    with Notified() as notified:
        yield notified


def test_it_is_ready_when_all_of_its_processes_have_signed_on(
    start_worker: StartWorker, notified: Notified
) -> None:
    start_worker(NOTIFY_SOCKET=notified.address)
    notified.wait()
    roles = WorkerProcess.objects.values_list("role", flat=True)
    assert set(roles) == {"backup", "restore", "migration", "upkeep"}


def test_it_does_not_wait_for_a_database_that_is_away(start_worker: StartWorker, notified: Notified) -> None:
    """A service manager would end it, over and over, and whoever starts it would see nothing."""
    url = database_url()
    port = url.rpartition(":")[2].partition("/")[0]
    with Proxy(("127.0.0.1", int(port))) as proxy:
        proxy.refuse()
        worker = start_worker(
            NOTIFY_SOCKET=notified.address, DATABASE_URL=url.replace(f":{port}/", f":{proxy.port}/")
        )
        notified.wait()
        assert "Connection refused" in worker.text()
