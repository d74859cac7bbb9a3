"""Creates and resets the metadata database cheaply.

The migrations run once per test run, into a template that each pytest process clones. After a transactional
test, rows are deleted. Django would truncate every table and recreate all permissions, which takes about a
hundred times as long.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.test import TransactionTestCase
from pytest_django.plugin import DjangoDbBlocker

from jobs.catalog import storages
from jobs.queue import metadata_restore
from tests import servers
from tests.environment import HOME, STATE

TEMPLATE = "test_template"
# Only `migrate` writes to these.
KEPT_TABLES = ["django_migrations", "django_content_type", "auth_permission"]
# Above this size a table is truncated: its dead rows would slow down later tests and change their plans.
MAX_DELETED_BYTES = 256 * 1024
USED_TABLES = """
SELECT oid::regclass::text, pg_relation_size(oid)
FROM pg_class
WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' AND relname <> ALL(%s)
  AND pg_relation_size(oid) > 0
"""


def reset() -> None:
    """Return the database to the state that `migrate` leaves it in."""
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(USED_TABLES, [KEPT_TABLES])
        statements = [
            f"TRUNCATE {table} CASCADE" if size > MAX_DELETED_BYTES else f"DELETE FROM {table}"
            for table, size in sorted(cursor.fetchall(), key=lambda used: -used[1])
        ]
        cursor.execute("; ".join(statements) or "SELECT")
    storages.sync_from_settings()
    metadata_restore.reconcile_if_restored()


def _use(name: str) -> None:
    connection.close()
    connection.settings_dict["NAME"] = settings.DATABASES["default"]["NAME"] = name


def _execute(statement: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statement)


@pytest.fixture(scope="session")
def django_db_setup(django_test_environment: None, django_db_blocker: DjangoDbBlocker) -> Iterator[None]:
    """Replace pytest-django's fixture. The databases go away with the run's server."""
    original, own = connection.settings_dict["NAME"], f"test_pgbr_{STATE.name}"
    migrated = HOME / "template.migrated"
    with django_db_blocker.unblock():
        with servers.locked(HOME / "template.lock"):
            if not migrated.exists():
                _execute(f"DROP DATABASE IF EXISTS {TEMPLATE}")
                _execute(f"CREATE DATABASE {TEMPLATE}")
                _use(TEMPLATE)
                call_command("migrate", verbosity=0, skip_checks=True)
                _use(original)
                migrated.touch()
            _execute(f"CREATE DATABASE {own} TEMPLATE {TEMPLATE}")
        _use(own)
        reset()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TransactionTestCase, "_fixture_teardown", lambda _: reset())
        yield
