"""Verification requested with the command or with the button on a backup's page."""

from __future__ import annotations

import pytest
from django.test import Client

from jobs.catalog.verify import verify_due
from jobs.models import ActivityEvent, BackupCopy
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.jobs.catalog.verify.conftest import flip

pytestmark = pytest.mark.django_db(transaction=True)


def test_verify_command_passes_an_intact_backup_and_fails_a_corrupt_one(copy: BackupCopy, call: Call) -> None:
    by = ("--user", copy.backup.user.username)
    said = call("verify", "latest:shop", *by)
    assert (said.code, said.err) == (0, "")
    assert "checksum OK, data for 1 table\n1 of 1 passed" in said.out

    flip(copy)
    assert "checksum mismatch" in call("backups", "verify", "shop", *by).out
    said = call("verify", "--all", "--json", *by)
    assert (said.code, len(said.objects), said.objects[0]["ok"]) == (1, 1, False)
    assert "checksum mismatch" in said.objects[0]["problem"]
    assert call("verify", str(copy.backup_id), *by).code == 1, "nobody takes it for whole afterwards"


@pytest.mark.parametrize("arguments", [(), ("--all", "latest:shop")])
def test_verify_command_requires_either_backups_or_all(
    copy: BackupCopy, call: Call, arguments: tuple[str, ...]
) -> None:
    said = call("verify", *arguments, "--user", copy.backup.user.username)
    assert (said.code, "Specify either backups" in said.err) == (2, True)


def test_verify_button_queues_a_checksum_check_of_the_backup(copy: BackupCopy, client: Client) -> None:
    client.force_login(copy.backup.user)
    url = f"/admin/jobs/backupjob/{copy.backup_id}"
    answer = client.post(f"{url}/verify/", follow=True).content.decode()
    assert "verification was requested for 1 copy" in answer
    assert "<dt>Verified</dt><dd>Queued" in answer
    assert ActivityEvent.objects.filter(action="verify").exists()
    assert verify_due() == 1
    assert "<dt>Verified</dt><dd>Queued" not in client.get(f"{url}/change/").content.decode()
