"""Doctor's warnings about PostgreSQL releases with known bugs."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from pytest_django.fixtures import Settings

from dashboard.health.doctor import bugs
from dashboard.health.doctor.run import run_checks
from jobs.runtime.finding import Level
from pgbr.postgres import known_bugs
from pgbr.postgres.versions import Version, parse_version
from tests.dashboard.health.doctor.test_versions import clients
from tests.jobs.backup.standbys import DATABASE, replicated
from tests.jobs.pitr.recorded import recorded_server
from tests.pgbr.embedded.fake_programs import fake
from tests.pgbr.embedded.fake_programs import no_system_postgresql as no_system_postgresql

pytestmark = pytest.mark.django_db

ALL_BUGS = (known_bugs.INCREMENTALS, *known_bugs.WARNING_BUGS)


def release(text: str) -> Version:
    version = parse_version(text)
    assert version is not None
    return version


def test_one_warning_names_each_effect_and_the_release_that_fixes_all() -> None:
    (found,) = bugs.check_programs(clients((18, 1)))
    assert "sequence" in found.detail
    assert "NOT NULL" in found.detail
    assert found.remedy.startswith("Install PostgreSQL 18.7 or later")

    (found,) = bugs.check_programs(clients((18, 2)))
    assert "sequence" not in found.detail


def test_fixed_superseded_and_unlisted_client_tools_cause_no_warning() -> None:
    assert list(bugs.check_programs(clients((18, 1), (18, 7), (99, 0)))) == []


@pytest.mark.parametrize("prerelease", ["19beta2", "19rc1"])
def test_a_prerelease_has_every_bug_that_its_release_fixes(prerelease: str) -> None:
    fixed_in_release = [bug for bug in ALL_BUGS if bug.fixed_in.get(19) == 0]
    affecting = [bug for bug in ALL_BUGS if bug.affects(release(prerelease))]
    assert known_bugs.INCREMENTALS in affecting
    assert known_bugs.STANDBY_SNAPSHOTS in affecting
    assert affecting == fixed_in_release


@pytest.mark.parametrize("version", ["18.7", "19.0", "20beta1"])
def test_fixed_releases_and_later_prereleases_have_no_known_bug(version: str) -> None:
    assert [bug.effect for bug in ALL_BUGS if bug.affects(release(version))] == []


@pytest.mark.parametrize(("affected", "fixed"), [("17.6", "17.7"), ("18.6", "18.7"), ("19rc1", "19.0")])
def test_the_not_null_bug_is_reported_until_the_advised_release(affected: str, fixed: str) -> None:
    (found,) = bugs.check_programs(clients(release(affected)))
    assert found.detail.startswith(f"In PostgreSQL {affected}, pg_dump can omit or alter a NOT NULL")
    assert found.remedy.startswith(f"Install PostgreSQL {fixed} or later")

    assert list(bugs.check_programs(clients(release(fixed)))) == []


@pytest.mark.parametrize(
    ("affected", "fixed"),
    [
        ("14.24", "14.25"),
        ("15.19", "15.20"),
        ("16.15", "16.16"),
        ("17.11", "17.12"),
        ("18.6", "18.7"),
        ("19rc1", "19.0"),
    ],
)
def test_the_prepared_transaction_bug_affects_sources_of_base_backups(affected: str, fixed: str) -> None:
    source = known_bugs.Component.PITR_SOURCE
    found = known_bugs.bugs_to_warn_of(source, release(affected))
    assert any("prepared transaction" in bug.effect for bug in found)

    assert known_bugs.bugs_to_warn_of(source, release(fixed)) == []


@pytest.mark.parametrize(
    ("version", "inferred"),
    [("14.0", True), ("15.0", False), ("16.0", False), ("17.0", False), ("18.0", False), ("19rc1", True)],
)
def test_the_advice_says_when_the_fixed_release_is_inferred(version: str, inferred: bool) -> None:
    (found,) = bugs.check_dumped_server(bugs.DumpedServer("db", release(version), is_standby=False))
    assert ("inferred" in found.remedy) is inferred


def test_reading_the_notes_of_one_release_does_not_confirm_earlier_fixes() -> None:
    assert not known_bugs.is_inferred((16, 16))
    assert known_bugs.is_inferred((16, 1))


@pytest.mark.usefixtures("no_system_postgresql")
def test_a_recovery_server_is_reported_if_it_is_needed_and_until_it_is_updated(
    settings: Settings, tmp_path: Path, user: User
) -> None:
    settings.PGTOOLS_FOLDER = tmp_path
    settings.PGBR_PG_BIN = [str(fake(tmp_path / "old", "15.4"))]
    recorded_server(user, "without-programs", major=17)
    recorded_server(user, "unknown", major=None, system_identifier="2")
    assert list(bugs.check_programs([])) == []

    recorded_server(user, major=15, enabled=False)
    (found,) = bugs.check_programs([])
    assert "WAL replay" in found.detail
    assert "15.20" in found.remedy

    settings.PGBR_PG_BIN.append(str(fake(tmp_path / "new", "15.20")))
    assert list(bugs.check_programs([])) == []


def test_only_enabled_pitr_sources_of_an_affected_version_are_reported(user: User) -> None:
    recorded_server(user, "old", source_settings={"server_version_num": "170011"})
    recorded_server(
        user,
        "disabled",
        source_settings={"server_version_num": "170011"},
        enabled=False,
        system_identifier="2",
    )
    recorded_server(user, "fixed", source_settings={"server_version_num": "170012"}, system_identifier="3")
    recorded_server(user, "unknown", system_identifier="4")

    (found,) = bugs.check_pitr_sources()

    assert found.title == "known bugs of the server 'old'"
    assert found.detail.startswith("In PostgreSQL 17.11, a base backup")
    assert "17.12" in found.remedy


@pytest.mark.slow
def test_doctor_warns_once_per_installation_and_recognizes_a_standby(
    make_database: Any, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    unfixed = [replace(bug, fixed_in={17: 99}) for bug in known_bugs.WARNING_BUGS]
    monkeypatch.setattr(known_bugs, "WARNING_BUGS", unfixed)
    recorded_server(user, "main", source_settings={"server_version_num": "170010"})
    with replicated("SELECT 1") as pair:
        make_database(pair.primary.url(DATABASE), "shop")
        make_database(pair.primary.url("postgres"), "same-server")
        make_database(pair.url, "replica")
        found = [one for one in run_checks() if one.title.startswith(bugs.SUBJECT)]

    assert {one.level for one in found} == {Level.WARNING}
    titles = [one.title for one in found]
    assert "known bugs of the client tools 17" in titles
    assert "known bugs of the server 'main'" in titles
    assert sum("the server at" in title for title in titles) == 2
    (standby,) = [one for one in found if "standby" in one.detail]
    assert standby.title.endswith(f":{pair.standby.port}")
    assert "from the primary" in standby.remedy
