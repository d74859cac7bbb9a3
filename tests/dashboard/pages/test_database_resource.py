"""Databases as plain settings, for the API, commands and configuration files."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User

from dashboard.resources.databases import DATABASES
from jobs.access.roles import Role, set_role
from jobs.connections.metadata_database import PLACEHOLDER_URL, REGISTRATION_ID, own_conninfo
from jobs.errors import Conflict, Forbidden, InvalidValue, NotFound
from jobs.models import ActivityEvent, Database
from pgbr.util.ssh.keys import generate_private_key, public_key
from schedules.models import Schedule
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.resources import SECRET, assert_writes_nothing, limited_to
from tests.pgbr.postgres.client.connection.certificates import Authority

pytestmark = pytest.mark.django_db

URL = f"postgresql://app:{SECRET}@db.test:5433/shop"


def add_schedule(database: Database) -> Schedule:
    return Schedule.objects.create(
        user=database.user, database=database, name="nightly", cron_expression="0 3 * * *"
    )


def test_database_settings_round_trip_and_an_identical_update_writes_nothing(ada: Belongings) -> None:
    add_schedule(ada.database)
    authority = Authority()
    certificate, key = authority.issue("app")
    values = {
        "name": " orders ",
        "url": f"Host=db.test;Port=5433;Database=shop;Username=app;Password={SECRET}",
        "sslmode": "verify-full",
        "ca_certificate": authority.pem.replace("\n", "\r\n"),
        "client_certificate": certificate,
        "client_key": key,
        "ssh": " me@Bastion.test:22",
        "ssh_key": generate_private_key().replace("\n", "\r\n"),
        "ssh_host_key": public_key(generate_private_key()),
        "storage": ada.storage.name,
        "protected": True,
        "target_only": True,
        "time_limit_minutes": 100 / 60,
        "bandwidth_limit_mb": 1.234567,
        "concurrency_limit": 2,
        "discovery": {"enabled": True, "include": ["a*", " a*"], "exclude": ["b"], "schedule": "nightly"},
    }
    row = DATABASES.create(values, by=ada.user)
    first = DATABASES.read(row)
    assert first.keys() == values.keys() == DATABASES.settings.model_fields.keys() - {"accept"}
    assert (first["url"], first["discovery"]["include"]) == (URL, ["a*"])
    assert (row.max_duration, row.bandwidth_limit) == (100, 1_234_567)
    assert_writes_nothing(DATABASES, row, values, ada.user)
    assert_writes_nothing(DATABASES, row, first, ada.user)
    DATABASES.delete(row, by=ada.user)
    row = DATABASES.create(first, by=ada.user)
    assert DATABASES.read(row) == first

    row = DATABASES.update(row, {"protected": False, "url": ""}, by=ada.user)
    assert DATABASES.read(row) == first | {"protected": False}
    event = ActivityEvent.objects.get(action="change")
    assert event.detail == {"changed": ["protected"], "values": {"protected": [True, False]}}
    row = DATABASES.update(row, {"client_certificate": ""}, by=ada.user)
    assert row.sealed_client_key == ""


def test_a_private_key_in_a_combined_pem_file_is_never_shown(ada: Belongings) -> None:
    certificate, key = Authority().issue("app")
    values = {"name": "orders", "url": URL, "client_certificate": certificate + key, "client_key": key}
    row = DATABASES.create(values, by=ada.user)
    Database.objects.filter(pk=row.pk).update(client_certificate=key + certificate)  # From an older version.
    row = DATABASES.find(ada.user, "orders")

    assert DATABASES.describe(row)["client_certificate"] == certificate.strip()
    assert DATABASES.read(row)["client_certificate"] == certificate.strip()
    assert_writes_nothing(DATABASES, row, values, ada.user)


def test_invalid_database_settings_name_the_field_but_never_the_value(ada: Belongings) -> None:
    certificate, _ = Authority().issue("app")
    cases: list[tuple[dict[str, Any], str]] = [
        ({"url": f"mysql://app:{SECRET}@db.test/shop"}, "url"),
        ({"url": f"{URL}?passfile=x"}, "url"),
        ({"url": PLACEHOLDER_URL}, "url"),
        ({"url": f"{URL}\ud800"}, "url"),
        ({"name": ada.database.name}, "name"),
        ({"name": " "}, "name"),
        ({"name": "a\0"}, "name"),
        ({"sslmode": SECRET}, "sslmode"),
        ({"ca_certificate": SECRET}, "ca_certificate"),
        ({"client_certificate": certificate, "client_key": SECRET}, "client_key"),
        ({"client_key": SECRET}, "client_key"),
        ({"storage": "missing"}, "storage"),
        ({"protected": SECRET}, "protected"),
        ({"protect": SECRET}, "protect"),
        ({URL: 1}, "?"),
        ({"time_limit_minutes": 0}, "time_limit_minutes"),
        ({"time_limit_minutes": 10**400}, "time_limit_minutes"),
        ({"bandwidth_limit_mb": float("nan")}, "bandwidth_limit_mb"),
        ({"concurrency_limit": 10**30}, "concurrency_limit"),
        ({"discovery": {"schedule": "missing"}}, "discovery.schedule"),
        ({"discovery": {"include": ["x" * 201]}}, "discovery.include"),
    ]
    for values, field in cases:
        with pytest.raises(InvalidValue) as refusal:
            DATABASES.create({"name": "orders", "url": URL} | values, by=ada.user)
        assert refusal.value.field == field
        assert SECRET not in str(refusal.value)
    with pytest.raises(InvalidValue, match="required"):
        DATABASES.create({"name": "orders"}, by=ada.user)
    with pytest.raises(NotFound):
        DATABASES.find(ada.user, "a\0")
    assert Database.objects.count() == 1


def test_missing_or_undecryptable_database_url_can_be_replaced(user: User) -> None:
    imported = Database.objects.create(user=user, name="imported")
    copy = DATABASES.create(DATABASES.read(imported) | {"name": "copy"}, by=user)
    copy = DATABASES.update(copy, {"bandwidth_limit_mb": 0.01}, by=user)
    assert (copy.sealed_url, copy.bandwidth_limit, DATABASES.describe(copy)["server"]) == ("", 10_000, None)
    broken = Database.objects.create(user=user, name="broken", sealed_url="encrypted with another key")
    with pytest.raises(Conflict, match="cannot be decrypted"):
        DATABASES.read(broken)
    for row in (imported, broken):
        assert DATABASES.describe(row)["server"] is None
        assert DATABASES.read(DATABASES.update(row, {"url": URL}, by=user))["url"] == URL


def test_changing_a_databases_concurrency_limit_or_host_updates_queued_backups(ada: Belongings) -> None:
    DATABASES.update(ada.database, {"concurrency_limit": 1}, by=ada.user)
    ada.waiting.refresh_from_db()
    assert "db.ada.test" in str(ada.waiting.needs)
    form = {"name": "shop", "host": "moved.test", "password": "again", "max_parallel": "1"}
    assert ada.client.post(f"/admin/jobs/database/{ada.database.pk}/change/", form).status_code == 302
    ada.waiting.refresh_from_db()
    assert "moved.test" in str(ada.waiting.needs)


def test_database_resource_enforces_roles_ownership_and_token_limits(
    ada: Belongings, other_user: User
) -> None:
    row, limited = ada.database, limited_to(ada.database)
    for act in (DATABASES.delete, DATABASES.test, lambda row, by: DATABASES.update(row, {}, by=by)):
        with pytest.raises(NotFound):
            act(row, by=other_user)
    urls = [{"url": url} for url in (URL, DATABASES.read(row)["url"])]
    for changes in (*urls, {"storage": ada.storage.name}, {"discovery": {"enabled": True}}):
        with pytest.raises(Forbidden):
            DATABASES.update(row, changes, by=limited)
    with pytest.raises(Forbidden):
        DATABASES.create({"name": "new", "url": URL}, by=limited)
    assert DATABASES.update(row, {"protected": True}, by=limited).protected
    set_role(ada.user, Role.OPERATOR)
    for act in (DATABASES.delete, lambda row, by: DATABASES.update(row, {}, by=by)):
        with pytest.raises(Forbidden):
            act(row, by=ada.user)


def test_listing_databases_takes_one_query_and_deleting_one_keeps_its_backups(
    ada: Belongings, django_assert_num_queries: Any
) -> None:
    add_schedule(ada.database)
    DATABASES.create({"name": "z", "url": URL, "discovery": {"schedule": "nightly"}}, by=ada.user)
    with django_assert_num_queries(1):
        first, second = map(DATABASES.describe, DATABASES.visible(ada.user))
    assert DATABASES.details.model_validate(first).model_dump() == first
    assert first["last_backup"]["id"] == str(ada.backup.pk)
    assert (second["server"], second["discovery"]["schedule"]) == ("db.test:5433/shop", "nightly")
    assert SECRET not in str(second)
    DATABASES.delete(ada.database, by=ada.user)
    assert not Schedule.objects.exists()
    assert ada.copy.state == "good"


def test_a_connection_test_reports_success_and_failure(superuser: User) -> None:
    row = DATABASES.create({"name": "own", "url": PLACEHOLDER_URL}, by=superuser)
    assert (row.pk, DATABASES.read(row)["url"]) == (REGISTRATION_ID, PLACEHOLDER_URL)
    assert DATABASES.test_result.model_validate(DATABASES.test(row, by=superuser)).ok
    assert DATABASES.describe(DATABASES.find(superuser, "own"))["last_test"]["ok"]
    missing = own_conninfo(trusted=True).replace_database("missing").url()
    row = DATABASES.create({"name": "missing", "url": missing}, by=superuser)
    result = DATABASES.test(row, by=superuser)
    assert not result["ok"]
    assert DATABASES.describe(DATABASES.find(superuser, "missing"))["last_test"]["error"] == result["error"]
