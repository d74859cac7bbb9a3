"""Creates and resets the metadata database cheaply.

Each pytest process clones a template. The template is loaded from a dump that is cached between runs, so the
migrations run only after they have changed. After a transactional test, rows are deleted. Django would
truncate every table and recreate all permissions, which takes about a hundred times as long.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.test import TransactionTestCase
from pytest_django.plugin import DjangoDbBlocker

from jobs.catalog import storages
from jobs.queue import metadata_restore
from tests import servers
from tests.environment import CHECKOUT, HOME, STATE
from tests.workers import database_url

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


def _schema_key() -> str:
    """Return a hash of all that `migrate` depends on. It also creates each model's permissions."""
    files = [CHECKOUT / "requirements.txt"]
    for app in apps.get_app_configs():
        files += sorted(Path(app.path).glob("migrations/*.py"))
    models = [
        (model._meta.label, model._meta.default_permissions, model._meta.permissions)
        for model in apps.get_models()
    ]
    return sha256(repr((models, [file.read_bytes() for file in files])).encode()).hexdigest()[:12]


def _run_client(program: str, *arguments: str | Path) -> None:
    path = Path(settings.PGBR_PG_BIN[0]) / program
    subprocess.run([path, "--dbname", database_url(), *arguments], check=True)


def _create_schema() -> None:
    """Load the cached dump into the current database, or run the migrations and cache the result."""
    dump = servers.cache() / f"metadata-{_schema_key()}.dump"
    with servers.locked(servers.cache() / "metadata.lock"):
        if dump.exists():
            _run_client("pg_restore", "--single-transaction", dump)
        else:
            call_command("migrate", verbosity=0, skip_checks=True)
            _run_client("pg_dump", "--format=custom", "--file", dump.with_suffix(".part"))
            dump.with_suffix(".part").rename(dump)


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
                _create_schema()
                _use(original)
                migrated.touch()
            _execute(f"CREATE DATABASE {own} TEMPLATE {TEMPLATE}")
        _use(own)
        reset()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TransactionTestCase, "_fixture_teardown", lambda _: reset())
        yield
