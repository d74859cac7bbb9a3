"""Version numbers, and the programs for a version that conda-forge does not have yet."""

import pytest

from pgbr.postgres import versions
from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.servers import conda, features
from pgbr.postgres.servers.server_tools import PROGRAMS, ClusterError, ServerTools, ensure_server_tools
from tests import servers

IN_ORDER = ["18.6", "18.10", "19devel", "19alpha1", "19beta1", "19beta4", "19rc1", "19rc2", "19.0", "19.1"]


def fake_programs(folder, version, content=""):
    folder.mkdir()
    for name in (*PROGRAMS, "pg_dump", "pg_dumpall", "pg_restore", "psql"):
        (folder / name).write_text(f"#!/bin/sh\necho '{name} (PostgreSQL) {version}'\n# {content}\n")
        (folder / name).chmod(0o755)
    return folder


def test_prereleases_sort_before_their_release_and_keep_their_names():
    parsed = [versions.parse_version(f"{text} (Debian 1.2-3)") for text in IN_ORDER]
    assert sorted(set(parsed)) == parsed
    assert [versions.format_version(version) for version in parsed] == IN_ORDER


@pytest.mark.parametrize(
    ("number", "text", "expected"),
    [(190000, "19rc1 (Debian 19~rc1-1)", "19rc1"), (190000, "19.0", "19.0"), (170010, None, "17.10")],
)
def test_servers_version_is_its_number_unless_the_text_shows_a_prerelease(number, text, expected):
    assert versions.format_version(versions.reported_version(number, text)) == expected


def test_programs_of_a_release_are_preferred_to_those_of_its_prerelease(tmp_path):
    folders = [fake_programs(tmp_path / text, f"{text} (Debian 19~rc1-1)") for text in ("19rc1", "19.0")]
    tools = [binaries.probe_toolset(folder) for folder in folders]
    assert [one.label for one in tools] == ["19rc1", "19.0"]
    assert binaries.choose_toolset(19, tools) == tools[1]
    assert ensure_server_tools(19, tmp_path, folders) == ServerTools(folders[1])


def test_features_come_from_the_installed_build_of_any_version(tmp_path):
    folders = [fake_programs(tmp_path / text, text, "ZSTD_decompress") for text in ("19rc1", "25.0")]
    found = features.features_by_major(features.find_builds(tmp_path, folders))
    assert found["19"] == found["25"] == ["zstd"]


def test_missing_download_names_the_packages_and_is_not_tried_for_older_servers(tmp_path, monkeypatch):
    older, requested = servers.toolset(17), []

    def not_published(_directory, _lock, _package, series):
        requested.append(series)
        raise conda.InstallError("no candidates were found")

    monkeypatch.setattr(conda, "_run_child", not_published)
    for major in (14, 17):
        assert binaries.ensure_toolset(major, [older], tmp_path, "zstd") == [older]
    assert requested == []
    with pytest.raises(NoClientTools, match=r"has no PostgreSQL 19 yet.*postgresql-19 \(Debian"):
        binaries.ensure_toolset(19, [older], tmp_path)
    with pytest.raises(ClusterError, match="postgresql19-server"):
        ensure_server_tools(19, tmp_path)
    assert requested == [(19,), (19,)]


def test_every_download_is_of_a_supported_version():
    for majors in versions.DOWNLOADS.values():
        assert set(majors) <= set(versions.SUPPORTED)
