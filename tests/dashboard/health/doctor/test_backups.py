"""`doctor` fails while a database's latest backup cannot be restored."""

import pytest

from jobs.models import BackupJob
from jobs.models.history import DrillOutcome
from tests.dashboard.management.conftest import call as call

pytestmark = pytest.mark.slow


@pytest.fixture
def back_up(call, superuser, servers, start_worker, tmp_path):
    server = servers.get(17)
    name = f"doctor_{tmp_path.name[-12:]}".lower()
    (tmp_path / "vault").mkdir()
    assert call("database", "add", "shop", "--url", server.create_database(name)).code == 0
    assert call("storage", "add", "vault", "--directory", str(tmp_path / "vault")).code == 0
    start_worker()

    def run():
        assert call("backup", "shop", "--storage", "vault", "--wait").code == 0

    yield run
    server.drop_database(name)


def failures(call):
    said = call("doctor", "--json")
    found = [one["message"] for one in said.objects if one["status"] == "failed"]
    assert said.code == bool(found)
    return found


def test_doctor_fails_until_a_corrupt_only_backup_has_a_successor(call, back_up, tmp_path):
    back_up()
    assert failures(call) == []
    (dump,) = (tmp_path / "vault").rglob("*.dump")
    dump.write_bytes(dump.read_bytes()[::-1])
    assert call("backups", "verify", "--all").code == 1
    (failure,) = failures(call)
    assert "shop has a corrupt latest backup" in failure
    back_up()
    assert failures(call) == []


def test_doctor_fails_if_the_latest_backup_failed_its_drill(call, back_up):
    back_up()
    BackupJob.objects.update(proof=DrillOutcome.FAILED)
    (failure,) = failures(call)
    assert "failed its drill" in failure
