"""The doctor check for PostgreSQL binaries that lack security fixes."""

from __future__ import annotations

from pathlib import Path

import pytest
from pytest_django.fixtures import Settings

from dashboard.health.doctor import host
from jobs.runtime.finding import Level
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.servers.server_tools import INSTALLABLE
from tests.pgbr.embedded.fake_programs import fake
from tests.pgbr.embedded.fake_programs import no_system_postgresql as no_system_postgresql

pytestmark = pytest.mark.usefixtures("no_system_postgresql")


@pytest.fixture(autouse=True)
def _nothing_installed(settings: Settings, tmp_path: Path) -> None:
    settings.PGBR_PG_BIN, settings.PGTOOLS_FOLDER = [], tmp_path
    settings.EMBEDDED_DATABASE = False


def clients(*versions: tuple[int, int]) -> list[Toolset]:
    return [Toolset(version[0], version, Path("/bin"), None, frozenset()) for version in versions]


def test_doctor_warns_only_of_client_tools_in_use_that_lack_security_fixes() -> None:
    (found,) = host.check_security_fixes(clients((16, 1), (17, 1), (17, host.FIXED_IN[17]), (99, 0)))
    assert found.level is Level.WARNING
    assert found.detail.endswith(f": client tools 16.1 (fixed in 16.{host.FIXED_IN[16]}).")


def test_doctor_warns_of_outdated_drill_server_binaries_until_newer_ones_exist(
    settings: Settings, tmp_path: Path
) -> None:
    fake(tmp_path / "17" / "bin", "17.1")
    (found,) = host.check_security_fixes(clients((17, 99)))
    assert ": servers for drills 17.1 " in found.detail
    settings.PGBR_PG_BIN = [str(fake(tmp_path / "current", "17.99"))]
    assert [found.level for found in host.check_security_fixes([])] == [Level.OK]


def test_doctor_warns_if_a_drill_would_download_a_release_without_security_fixes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host, "FIXED_IN", {16: 99, 17: 99})
    monkeypatch.setattr(host, "SUPPORTED", (16, 17))
    fake(tmp_path / "17" / "bin", "17.99")
    (found,) = host.check_security_fixes([])
    assert "Drills for 16 would download" in found.detail
    assert "17" not in found.detail


@pytest.mark.django_db
def test_doctor_warns_if_the_running_embedded_server_lacks_security_fixes(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings.EMBEDDED_DATABASE = True
    monkeypatch.setattr(host, "FIXED_IN", dict.fromkeys(INSTALLABLE, 99))
    (found,) = host.check_security_fixes([])
    assert ": the embedded server 1" in found.detail


def test_security_fix_table_covers_every_installable_major_version() -> None:
    assert tuple(host.FIXED_IN) == INSTALLABLE


def test_doctor_warns_until_each_version_of_the_client_tools_has_a_server(tmp_path: Path) -> None:
    assert host.check_server_programs([]).level is Level.WARNING
    tools = clients((16, 1), (17, 1))
    fake(tmp_path / "17" / "bin", "17.1")
    assert "PostgreSQL 16 are not installed" in host.check_server_programs(tools).detail
    fake(tmp_path / "16" / "bin", "16.1")
    assert host.check_server_programs(tools).level is Level.OK


@pytest.mark.parametrize("disabled", [True, False])
def test_doctor_checks_the_backup_directory_only_with_local_storage(
    settings: Settings, tmp_path: Path, disabled: bool
) -> None:
    settings.DISABLE_LOCAL_STORAGE, settings.BACKUP_FOLDER = disabled, tmp_path / "backups"
    checked = "backup folder" in {found.title for found in host.check_machine([])}
    assert checked == settings.BACKUP_FOLDER.exists() == (not disabled)
