"""A new installation skips the history of the migrations, and ends up like an upgraded one."""

import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
from django.conf import settings
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.recorder import MigrationRecorder

from tests.workers import CHECKOUT, process_environment

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

RELEASES = ["7db33f7d", "eed88e6a", "5bba745a", "cfc10de"]
PERMISSIONS = """
SELECT app_label, model, codename
FROM auth_permission JOIN django_content_type AS type ON type.id = content_type_id ORDER BY 1, 2, 3
"""
# These columns differ between any two installations.
ROWS = "SELECT to_jsonb(t) - '{{id, applied, created_at, written_by}}'::text[] FROM {} AS t ORDER BY 1"


def migrate(checkout, url, *arguments):
    argv = [sys.executable, "manage.py", "migrate", *arguments]
    environment = process_environment(DATABASE_URL=url)
    done = subprocess.run(argv, cwd=checkout, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def definitions(url):
    argv = [Path(settings.PGBR_PG_BIN[0]) / "pg_dump", "--schema-only", url]
    lines = subprocess.check_output(argv, text=True).splitlines()
    return [line for line in lines if not line.startswith(("\\restrict", "\\unrestrict"))]


def initial_rows(url):
    with psycopg.connect(url) as session:
        tables = session.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall()
        rows = {table: session.execute(ROWS.format(table)).fetchall() for (table,) in tables}
        return rows | {"auth_permission": session.execute(PERMISSIONS).fetchall()}


@pytest.mark.parametrize("release", RELEASES)
def test_new_and_upgraded_installations_have_the_same_tables_and_rows(release, check_out, empty_database):
    old_code, upgraded, new = check_out(release), empty_database(), empty_database()
    migrate(old_code, upgraded)

    assert "squashed" not in migrate(CHECKOUT, upgraded)
    assert re.findall(r"Applying (\w+)\.0001_squashed", migrate(CHECKOUT, new)) == ["jobs", "schedules"]

    assert definitions(new) == definitions(upgraded)
    assert initial_rows(new) == initial_rows(upgraded)
    assert "No migrations to apply" in migrate(old_code, new)  # as after a rollback


def test_a_reversed_migration_can_be_applied_again():
    last = ("jobs", "0055_routine_changes")
    MigrationRecorder(connection).migration_qs.filter(app="jobs", name__gte=last[1]).delete()

    executor = MigrationExecutor(connection)
    executor.loader.check_consistent_history(connection)

    assert [(step.app_label, step.name) for step, _ in executor.migration_plan([last])] == [last]
