"""The small file system that simulates a full disk."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from tests.chaos.disks import SmallDisk

pytestmark = pytest.mark.chaos


def test_simulated_full_disk_raises_enospc_until_it_is_freed(tmp_path: Path) -> None:
    with SmallDisk(tmp_path / "disk", 4_000_000) as disk:
        (disk.folder / "before").write_bytes(b"x" * 1_000_000)
        assert 2_000_000 < disk.fill(0) < 3_000_000
        with pytest.raises(OSError, match="space") as error:
            (disk.folder / "file").write_bytes(b"x" * 100_000)
        assert error.value.errno == errno.ENOSPC
        disk.free()
        (disk.folder / "file").write_bytes(b"x" * 100_000)
