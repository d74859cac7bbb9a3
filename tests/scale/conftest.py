"""A data set of 500 databases and 200,000 backups, shared by all tests in this package.

It is committed before the tests' transactions begin.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from pytest_django.plugin import DjangoDbBlocker

from bench import crowd as making
from bench.crowd import Crowd
from tests import database


@pytest.fixture(scope="package")
def crowd(django_db_setup: None, django_db_blocker: DjangoDbBlocker) -> Iterator[Crowd]:
    with django_db_blocker.unblock():
        made = making.make()
        making.vacuum_analyze()
    yield made
    with django_db_blocker.unblock():
        database.reset()
