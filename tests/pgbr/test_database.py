"""The time limits of connections to the metadata database."""

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection
from django.db.models.signals import pre_migrate

from jobs.metadata import locks
from jobs.metadata.connections import is_outage, refresh_connection
from jobs.metadata.sql import execute
from pgbr.database import base

pytestmark = pytest.mark.django_db(transaction=True)


def test_statement_without_a_response_is_an_outage_and_the_next_one_reconnects(monkeypatch):
    monkeypatch.setattr(locks, "RESPONSE_SECONDS", 0.1)
    with pytest.raises(OperationalError, match="no response within") as raised, locks.lock_timeout():
        execute("SELECT pg_sleep(1)", {})
    assert is_outage(raised.value)
    refresh_connection()
    execute("SELECT pg_sleep(0.2)", {})


def test_statement_may_take_longer_than_the_health_check(monkeypatch):
    monkeypatch.setattr(base, "CHECK_SECONDS", 1.0)
    connection.close()
    connection.ensure_connection()
    assert connection.is_usable()
    execute("SELECT pg_sleep(1.1)", {})


def test_schema_migration_has_no_time_limit():
    def slow_step(app_config, **_):
        if app_config.label == "jobs":
            execute("SELECT pg_sleep(1.1)", {})

    pre_migrate.connect(slow_step)
    try:
        with connection.response_timeout(1.0):
            call_command("migrate", verbosity=0)
    finally:
        pre_migrate.disconnect(slow_step)
