"""The major version of the dumped server, as a restore reads it from the backup's manifest."""

from __future__ import annotations

from unittest.mock import Mock, patch

import pytest

from jobs.restore.stored_spec import restore_spec
from pgbr.postgres.restore.flags import RestoreFlags


@pytest.mark.parametrize(
    ("version", "major"),
    [("17.2", 17), ("18beta1", 18), ("18rc1 (Debian 18~rc1-1.pgdg13+1)", 18), ("19devel", 19), (None, None)],
)
def test_the_major_version_is_read_from_releases_and_prereleases(
    version: str | None, major: int | None
) -> None:
    stored = Mock(manifest={"server_version": version}, copy=None)
    with patch("jobs.restore.stored_spec.check_backup", return_value=[]):
        assert restore_spec(stored, Mock(layers=()), RestoreFlags(), "new").source_major == major
