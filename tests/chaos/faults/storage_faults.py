"""Storage faults: a crashed S3 server and full disks."""

from __future__ import annotations

from functools import partial
from random import Random

from tests.chaos.disks import SmallDisk
from tests.chaos.faults.trouble import Fault, FaultCoordinator
from tests.s3server import S3Server


class StorageFaults:
    def __init__(self, troubles: FaultCoordinator, s3: S3Server, disk: SmallDisk, scratch: SmallDisk) -> None:
        self._troubles = troubles
        self._s3 = s3
        self._disks = {"the folder's disk": disk, "the scratch disk": scratch}

    def faults(self) -> dict[str, tuple[float, Fault]]:
        storage, scratch = self._disks
        return {
            "store_killed": (1.0, self.kill_store),
            "disk_full_storage": (1.0, partial(self.fill_disk, storage)),
            "disk_full_scratch": (1.0, partial(self.fill_disk, scratch)),
        }

    def heal(self) -> None:
        for disk in self._disks.values():
            disk.free()
        if not self._s3.running():
            self._s3.restart()

    def kill_store(self, dice: Random) -> str:
        with self._troubles.alone({"the S3 server": self._s3}, dice) as (name, server):
            server.kill()
            self._troubles.last(dice.uniform(0, 6))
            server.restart()
            return f"bit {name}: killed and started again"

    def fill_disk(self, whose: str, dice: Random) -> str:
        """Fill a disk completely, or nearly so, for a few seconds."""
        with self._troubles.alone({whose: self._disks[whose]}, dice) as (_, disk):
            size = disk.fill(dice.choice([0, 4_096, 100_000]))
            self._troubles.last(dice.uniform(2, 10))
            disk.free()
            return f"bit {whose}: {size} bytes taken"
