"""Copying of backups to additional storages.

Upkeep makes the copies after the backup has completed. A copy is either complete or absent, and a failed copy
never fails its backup.

A backup_copies row with `next_attempt_at` set is pending work. The state `writing` means that the copy has
never existed, and `failed` that an attempt failed or the copy was found corrupt. `schedules.copies` plans the
copies that a schedule requires.
"""

from jobs.copying.again import try_now
from jobs.copying.duty import copy_due
from jobs.copying.lonely import lonely

__all__ = ["copy_due", "lonely", "try_now"]
