"""The details that --wait prints for a job that has ended."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from django.utils import timezone

from dashboard.management.commands import enqueue_migration, rerun_job
from dashboard.management.results import format_result
from jobs.history import listing
from jobs.models import BackupJob, MigrationJob, RestoreJob

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(("proof", "words"), [("proven", "passed"), ("partly", "passed with gaps")])
def test_drill_result_output_shows_passed_or_passed_with_gaps(user: User, proof: str, words: str) -> None:
    row = RestoreJob.objects.create(
        user=user, mode="drill", status="completed", completed_at=timezone.now(), proof=proof
    )
    view = listing.find_job(user, row.id)
    assert f"  drill   {words}" in format_result(view).splitlines()
    assert (view.as_dict()["kind"], view.as_dict()["proof"]) == ("drill", proof)


@pytest.mark.parametrize(
    ("log", "last"),
    [
        ("pgbr: method: parallel\x1b\npg_dump: reading", "  method  parallel"),
        ("pg_dump: reading", "completed in"),
    ],
)
def test_migration_result_output_shows_the_transfer_method_from_the_log(
    user: User, log: str, last: str
) -> None:
    row = MigrationJob.objects.create(user=user, status="completed", completed_at=timezone.now(), log=log)
    result = enqueue_migration.Command().format_result(listing.find_job(user, row.id))
    assert result.splitlines()[-1].startswith(last)
    assert rerun_job.Command().format_result(listing.find_job(user, row.id)) == result
    assert "\x1b" not in result


@pytest.mark.parametrize("status", ["failed", "cancelled"])
def test_result_of_an_unsuccessful_job_has_its_warnings(user: User, status: str) -> None:
    row = RestoreJob.objects.create(
        user=user, status=status, completed_at=timezone.now(), error="Stopped.", warnings=["Use two steps."]
    )
    lines = format_result(listing.find_job(user, row.id)).splitlines()
    assert lines == [f"{status}: Stopped.", "  warning: Use two steps."]


def test_advised_statement_keeps_the_spaces_in_its_literals_and_names(user):
    check = """CHECK ("a  b" NOT IN ('x  y', 'it''s  z'));"""
    warning = f"Restore the table's rows.  Then run:\n  {check}"
    row = RestoreJob.objects.create(
        user=user, status="failed", completed_at=timezone.now(), warnings=[warning]
    )
    assert format_result(listing.find_job(user, row.id)).endswith(f"the table's rows. Then run: {check}")


def test_backup_result_output_shows_the_anomaly_without_control_characters(user: User) -> None:
    row = BackupJob.objects.create(
        user=user, status="completed", completed_at=timezone.now(), storage_key="k", size=1, sha256="0" * 64,
        alarm=["orders is empty.\x1b[2J"],
    )  # fmt: skip
    view = listing.find_job(user, row.id)
    assert "  anomaly: orders is empty." in format_result(view)
    assert "\x1b" not in format_result(view)
    assert "alarm" not in view.as_dict()
