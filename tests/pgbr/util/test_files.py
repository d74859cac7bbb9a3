"""A file that cannot be examined does not count as missing."""

import pytest

from pgbr.util.files import exists


def test_only_a_missing_file_is_reported_as_missing(tmp_path):
    (tmp_path / "file").touch()
    assert exists(tmp_path / "file")
    assert not exists(tmp_path / "other")
    assert not exists(tmp_path / "file" / "below")
    with pytest.raises(OSError, match="too long"):
        exists(tmp_path / ("x" * 300))
