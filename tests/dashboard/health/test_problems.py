"""One list of problems feeds the Overview, notifications, doctor and the metrics."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now
from django.test import override_settings

from dashboard.health import problem_kinds as kinds
from dashboard.health.doctor.run import check_problems, run_checks
from dashboard.health.notifying import current_alerts
from dashboard.health.overview import overview_problems
from dashboard.health.pitr_kinds import PITR_KINDS
from dashboard.health.problem_kinds import Notice, ProblemKind, Severity
from dashboard.health.problems import Problem, Scope
from dashboard.monitoring.metrics import render_metrics
from jobs.access.audit import record_event
from jobs.access.secrets import encrypt
from jobs.catalog.storages import default_storage
from jobs.models import BackupJob, Database, Storage, WorkerProcess
from jobs.models.notification import EventKind
from jobs.runtime.finding import Level
from jobs.worker.registry import host_facts
from tests.dashboard.pages.conftest import browser
from tests.jobs.catalog.conftest import FinishedBackup, _own_folder, database, finished_backup

__all__ = ["_own_folder", "database", "finished_backup"]

pytestmark = pytest.mark.django_db

TOO_HOT = ProblemKind(
    "too_hot", Severity.BAD, "is too hot", "disks are too hot", "Cool it.", "The disk {name}",
    Notice("hot", EventKind.STORAGE, "{noun} is cool again"), "temperature of {name!r}",
)  # fmt: skip


def heat_problems(_: Scope) -> Iterator[Problem]:
    yield Problem(TOO_HOT, "{sda}", "/admin/", "It has 90 degrees.", key="sda")


def listed(user: User, kind: ProblemKind) -> list[Problem]:
    return [one for one in overview_problems(user, Scope(user)) if one.kind is kind]


def test_one_detector_and_one_row_reach_all_four_interfaces(monkeypatch, user: User) -> None:
    monkeypatch.setattr("dashboard.health.current.DETECTORS", [heat_problems])

    assert "{sda}</a> is too hot" in browser(user).get("/admin/").text
    (alert,) = current_alerts()
    assert (alert.subject, alert.kind, alert.over) == ("hot sda", "storage", "The disk {sda} is cool again")
    assert alert.facts.title == "The disk {sda} is too hot"
    (finding,) = check_problems()
    assert (finding.level, finding.title, finding.remedy) == (
        Level.FAILED,
        "temperature of '{sda}'",
        "Cool it.",
    )
    assert b'pgbr_problems{kind="too_hot",level="problem"} 1.0' in render_metrics()


def test_a_corrupt_copy_is_listed_only_for_its_owner_and_does_not_fail_doctor(
    finished_backup: FinishedBackup, user: User, other_user: User
) -> None:
    finished_backup(default_storage()).copies.update(state="failed", completed_at=Now(), error="bad checksum")

    assert [one.detail for one in listed(user, kinds.COPIES_CORRUPT)] == ["bad checksum"]
    assert listed(other_user, kinds.COPIES_CORRUPT) == []
    assert [one.level for one in check_problems() if "bad checksum" in one.detail] == [Level.WARNING]


def test_a_storage_that_only_denies_deletion_is_listed_but_not_notified(user: User, other_user: User) -> None:
    Storage.objects.create(user=user, name="locked", test_result={"put": None, "delete": "denied"})

    assert [one.detail for one in listed(user, kinds.STORAGE_TEST_FAILED)] == ["denied"]
    assert listed(other_user, kinds.STORAGE_TEST_FAILED) == []
    assert [alert for alert in current_alerts() if alert.kind == "storage"] == []


def test_every_kind_has_its_own_key() -> None:
    rows = [row for row in vars(kinds).values() if isinstance(row, ProblemKind)]
    keys = [row.key for row in (*rows, *PITR_KINDS)]
    assert len(set(keys)) == len(keys)


def test_only_workers_schedules_and_servers_are_left_to_checks_of_their_own() -> None:
    rows = [row for row in vars(kinds).values() if isinstance(row, ProblemKind)]
    left_out = {row for row in rows if not row.check and not row.noun.startswith("Schedule")}
    assert left_out == {kinds.NO_WORKERS, kinds.QUEUE_WITHOUT_WORKER, kinds.NO_UPKEEP}


def test_a_failed_manual_backup_fails_doctor_and_is_counted_in_the_metrics(database, user: User) -> None:
    Database.objects.update(sealed_url=encrypt("postgresql://app@127.0.0.1:1/shop"))
    BackupJob.objects.create(
        user=user, database=database, status="failed", error="The disk is full.", completed_at=Now()
    )

    assert [one.detail for one in listed(user, kinds.BACKUP_FAILED)] == ["The disk is full."]
    assert [one.level for one in check_problems() if "The disk is full." in one.detail] == [Level.FAILED]
    assert b'pgbr_problems{kind="backup_failed",level="problem"} 1.0' in render_metrics()


def test_a_rejected_configuration_file_fails_doctor_and_is_hidden_from_other_users(user) -> None:
    with override_settings(PGBR_CONFIG="/etc/pgbr.toml"):  # Only the worker has the variable.
        WorkerProcess.objects.create(name="upkeep", pid=1, role="upkeep", facts=host_facts())
    record_event("fail to apply", "configuration file", "pgbr.toml", by=None, errors=["Unknown key."])

    assert [one.level for one in check_problems() if "Unknown key." in one.detail] == [Level.FAILED]
    assert listed(user, kinds.CONFIG_REJECTED) == []


def test_doctor_shows_the_failed_test_of_a_storage_that_it_cannot_test_itself(user: User) -> None:
    result = {"put": "No space left on device"}
    Storage.objects.create(user=user, name="other", folder="/backups", home="elsewhere", test_result=result)

    assert [one.level for one in run_checks() if "No space left" in one.detail] == [Level.WARNING]
