"""Setting up a refresh in each interface, and refreshes that cannot start. No server is contacted."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.resources.schedules import SCHEDULES
from jobs.access.roles import Role, set_role
from jobs.access.secrets import encrypt
from jobs.errors import InvalidValue, ServiceError
from jobs.history.rerun import rerun_job
from jobs.models import Database, QueuedJob, RestoreJob
from jobs.queue import finish
from jobs.queue.claim import claim
from jobs.restore.enqueue import rerun_restore
from jobs.restore.request import load_request
from jobs.runtime.interface import JobFailed
from schedules import services
from schedules.models import Schedule
from schedules.refresh import processor
from schedules.refresh.enqueue import enqueue_due_refreshes
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.config.conftest import NIGHTLY as TABLE
from tests.dashboard.config.conftest import Apply, apply
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.pages.schedules.conftest import ADD, step_of
from tests.dashboard.pages.schedules.forms import DEFAULTS
from tests.jobs.notifications.conftest import MakeTarget, collect_notifications, make_target, sink
from tests.schedules.conftest import NIGHTLY, PUBLIC_KEY, ago, clock
from tests.schedules.runs import backup, end_all

__all__ = ["apply", "call", "make_target", "sink"]

SQL = "DELETE FROM people;\nDELETE FROM cards;"
SERVER = "postgresql://pgbr:secret@127.0.0.1:1"
VALUES = {"name": "nightly", "database": "shop", "cron": "@daily", "refresh": "staging", "refresh_sql": SQL}


@pytest.fixture
def database(make_database: Callable[..., Database]) -> Database:
    return make_database(f"{SERVER}/shop")


@pytest.fixture(autouse=True)
def staging(database: Database, make_database: Callable[..., Database]) -> Database:
    return make_database(f"{SERVER}/staging", "staging")


@pytest.fixture
def nightly(database: Database, staging: Database) -> Schedule:
    return services.create(
        database, replace(NIGHTLY, refresh_target=staging, refresh_sql=SQL), by=staging.user
    )


def stored() -> list[Any]:
    return list(Schedule.objects.values_list("refresh_target__name", "refresh_sql"))


def claimed(schedule: Schedule) -> Any:
    backup(schedule, clock())
    assert enqueue_due_refreshes() == 1
    (job,) = claim("restore", 1, "tests")
    return job


def test_the_commands_store_the_sql_and_ask_before_replacing(call: Call, tmp_path: Path) -> None:
    User.objects.update(is_superuser=True)
    (path := tmp_path / "scrub.sql").write_text(SQL, encoding="utf-16")
    add = ("add_schedule", "nightly", "--database", "shop", "--cron", "@daily", "--refresh-sql", str(path))
    assert "requires --refresh" in call(*add).err
    assert ("Pass --yes" in call(*add, "--refresh", "staging").err, stored()) == (True, [])
    assert "needs another role" in call(*add, "--refresh", "staging", "--yes").err
    path.write_text("TRUNCATE people")
    assert "without scrubbing. Pass --yes" in call("edit_schedule", "nightly", "--unset", "refresh-sql").err
    assert stored() == [("staging", SQL)]
    call("edit_schedule", "nightly", "--refresh-sql", str(path))
    call("edit_schedule", "nightly", "--unset", "refresh")
    assert "Pass --yes" in call("edit_schedule", "nightly", "--refresh", "staging").err
    assert stored() == [(None, "TRUNCATE people")]
    call("edit_schedule", "nightly", "--refresh", "staging", "--yes")
    assert stored() == [("staging", "TRUNCATE people")]


def test_the_form_asks_for_the_targets_name(client: Client, database: Database, staging: Database) -> None:
    client.force_login(database.user)
    data = DEFAULTS | {
        "database": database.pk,
        "refresh": staging.pk,
        "refresh_sql": SQL.replace("\n", "\r\n"),
    }
    assert ("Type staging to confirm" in client.post(ADD, data).text, stored()) == (True, [])
    page = client.post(ADD, data | {"confirm_refresh": "staging"}, follow=True).text
    assert ("needs another role" in page, SQL in page, stored()) == (True, True, [("staging", SQL)])
    edit = step_of(Schedule.objects.get(), "edit")
    initial = {"refresh": staging.pk, "refresh_sql": SQL, "refresh_strict": False}
    assert client.get(edit).context["parts"].refresh.initial.items() >= initial.items()
    assert client.post(edit, data).status_code == 302


def test_the_api_needs_confirmation_and_a_token_for_both_databases(user: User, database: Database) -> None:
    api, limited = client_for(user), client_for(user, databases=[database])
    confirmed = VALUES | {"confirm_refresh": "staging"}
    unconfirmed = (422, "confirmation_required", "confirm_refresh")
    assert refusal(api.post("/schedules", VALUES)) == unconfirmed
    assert refusal(limited.post("/schedules", confirmed))[2] == "refresh"
    assert api.post("/schedules", confirmed).json()["refresh"] == "staging"
    assert refusal(api.patch("/schedules/nightly", {"refresh_sql": ""})) == unconfirmed
    assert limited.patch("/schedules/nightly", {"refresh_sql": "SELECT 1"}).status_code == 403
    assert limited.post("/schedules/nightly/run").status_code == 403
    assert stored() == [("staging", SQL)]


def test_a_configuration_file_stores_exports_and_keeps_the_sql(
    apply: Apply, call: Call, tmp_path: Path
) -> None:
    User.objects.update(is_superuser=True)
    (tmp_path / "scrub.sql").write_text(SQL)
    table = f'{TABLE}refresh = "staging"\n'
    assert "cannot be read" in apply(table + 'refresh_sql = { file = "missing.sql" }').err
    assert "needs another role" in apply(table + 'refresh_sql = { file = "scrub.sql" }').err
    assert "refresh_sql keeps its value" in apply(table).err
    exported = "".join(call("export_config").out.partition("[schedules.")[1:])
    assert "No changes" in apply(exported).out
    Schedule.objects.all().delete()
    apply(exported)
    assert stored() == [("staging", SQL)]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"refresh": "shop"}, "source"),
        ({"refresh": "alias"}, "source"),
        ({"refresh": "vault"}, "protected"),
        ({"refresh": "foreign"}, "another user"),
        ({"options": {"format": "plain"}}, "plain format"),
        ({"options": {"data_only": True}}, "table definitions"),
        ({"refresh_sql": "BEGIN"}, "never committed"),
    ],
)
def test_an_unsafe_refresh_is_not_saved(
    superuser: User, make_database: Callable[..., Database], changes: dict[str, Any], message: str
) -> None:
    make_database(f"{SERVER}/shop", "alias")
    make_database(f"{SERVER}/vault", "vault", protected=True)
    Database.objects.create(user=superuser, name="foreign", sealed_url=encrypt(f"{SERVER}/foreign"))
    with pytest.raises(InvalidValue, match=message):
        SCHEDULES.create(VALUES | changes, by=superuser)


def test_backups_that_pgbr_cannot_decrypt_get_a_warning(user: User) -> None:
    row = SCHEDULES.create(VALUES | {"encrypt_to": [PUBLIC_KEY]}, by=user)
    assert "stores no key" in SCHEDULES.warnings(row)[0]


def test_a_clone_refreshes_nothing(nightly: Schedule) -> None:
    assert services.clone(nightly, "copy", by=nightly.user).refresh_target is None


def test_only_the_newest_successful_new_backup_is_used_and_one_at_a_time(nightly: Schedule) -> None:
    backup(nightly, ago(hours=1))
    backup(nightly, clock(), "failed")
    assert enqueue_due_refreshes() == 0
    backup(nightly, clock())
    assert enqueue_due_refreshes() == 1
    _, newest = backup(nightly, clock()), backup(nightly, clock())
    assert enqueue_due_refreshes() == 0
    end_all()
    assert enqueue_due_refreshes() == 1
    assert QueuedJob.objects.get(status="pending").payload["backup_id"] == str(newest.id)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("reason", ["removed", "another user", "protected", "no longer leads", "Operator"])
def test_a_refresh_that_cannot_start_fails_visibly_and_is_notified(
    nightly: Schedule, other_user: User, client: Client, make_target: MakeTarget, restores: Any, reason: str
) -> None:
    target = Database.objects.filter(name="staging")
    causes: dict[str, Callable[[], object]] = {
        "removed": target.delete,
        "another user": lambda: target.update(user=other_user),
        "protected": lambda: target.update(protected=True),
        "no longer leads": lambda: target.update(sealed_url=encrypt(f"{SERVER}/billing")),
        "Operator": lambda: set_role(nightly.user, Role.VIEWER),
    }
    make_target()
    causes[reason]()
    backup(nightly, clock())
    assert enqueue_due_refreshes() == 1

    row = restores.finish(QueuedJob.objects.get().id)

    assert reason in row.error
    assert "The refresh into staging failed" in str(collect_notifications())
    client.force_login(nightly.user)
    assert "could not refresh its target" in client.get("/admin/").text
    assert "The next refresh cannot start" in client.get(step_of(nightly)).text


@pytest.mark.django_db(transaction=True)
def test_a_refresh_cannot_run_as_a_restore_or_without_its_schedule(nightly: Schedule, client: Client) -> None:
    job = claimed(nightly)
    with pytest.raises(JobFailed, match="no valid mode"):
        load_request(job)  # A worker of version 1.0.0 takes this path.
    finish.fail(job, "Failed.")
    with pytest.raises(ServiceError, match="restore mode"):
        rerun_restore(RestoreJob.objects.get(), by=nightly.user)
    client.force_login(nightly.user)
    page = client.get(RestoreJob.objects.get().kind.url(job.id)).text
    assert [text in page for text in ("Refresh into", "like=", "Invalid options")] == [True, False, False]
    nightly.delete()
    with pytest.raises(ServiceError, match="SQL is unknown"):
        rerun_job(job.id, by=nightly.user, confirmed=True)
    with pytest.raises(JobFailed, match="SQL is unknown"):
        processor._load(job)
