"""Compiled annotations keep their SQL, but never a result, a time or another host's name."""

from datetime import datetime

import pytest
from django.db.models import Exists, OuterRef, Value

from dashboard.health import database_rows as databases
from dashboard.health import protection
from jobs.catalog import compiled_columns as compiled
from jobs.models import BackupJob, Database
from schedules import health

pytestmark = pytest.mark.django_db


def test_columns_are_built_once_for_each_host_and_read_current_rows(user, monkeypatch):
    built = []

    @compiled.compiled_columns(Database)
    def columns():
        built.append(compiled.home_name())
        return {
            "host": Value(f"100% {built[-1]}"),
            "has": Exists(BackupJob.objects.filter(database=OuterRef("pk"))),
        }

    def read(host):
        monkeypatch.setattr(compiled, "home_name", lambda: host)
        return Database.objects.annotate(**columns()).values_list("host", "has").get()

    database = Database.objects.create(user=user, name="shop")
    assert read("a") == ("100% a", False)
    BackupJob.objects.create(user=user, database=database)
    assert (read("a"), read("b"), built) == (("100% a", True), ("100% b", True), ["a", "b"])
    with pytest.raises(TypeError, match="subquery"):
        BackupJob.objects.filter(
            database__in=Database.objects.annotate(**columns()).filter(name="shop", has=True)
        )


@pytest.mark.parametrize(
    "columns", [databases._backup_columns, protection._backup_columns, health._health_columns]
)
def test_no_compiled_column_contains_the_time_at_which_it_was_built(columns):
    values = [value for column in columns().values() for value in column.params]
    assert values
    assert [value for value in values if isinstance(value, datetime) and value.year > 1970] == []
