"""Source servers that are set up for point-in-time recovery as the manual describes."""

from collections.abc import Callable, Iterator
from datetime import timedelta

import pytest
from django.contrib.auth.models import User

from jobs.databases.registration import register
from jobs.drill.recovery import processor as drill_processor
from jobs.models import Database
from tests.jobs.pitr import sources
from tests.servers import APP, TestServer


@pytest.fixture
def make_source() -> Iterator[Callable[[int], TestServer]]:
    with sources.started() as start:
        yield start


@pytest.fixture
def source(make_source: Callable[[int], TestServer]) -> TestServer:
    return make_source(17)


@pytest.fixture
def shop(source: TestServer, superuser: User) -> Database:
    return register(superuser, "shop", source.url(sources.SHOP, APP), by=superuser)


@pytest.fixture
def unsafe_incrementals(settings, monkeypatch) -> None:
    """Let this process and its workers take and use incrementals, whatever the test servers' versions."""
    settings.ALLOW_UNSAFE_INCREMENTALS = True
    monkeypatch.setenv("ALLOW_UNSAFE_INCREMENTALS", "true")


@pytest.fixture
def drills_without_receiver(monkeypatch) -> None:
    """Keep drills from waiting half a minute for WAL from a receiver that the test has just stopped."""
    monkeypatch.setattr(drill_processor, "MAX_LAG", timedelta(0))
