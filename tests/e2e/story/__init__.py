"""Demo data: an instance that a small company has used for thirty days.

The data is relative to the current time and always has the same names, sizes, failures and ages. It assumes a
local time between 9:30 and 10:30 in the morning, so it uses a time zone in which that is true.
"""

from __future__ import annotations

from dataclasses import dataclass

from django.contrib.auth.models import User

from jobs.models import ActivityEvent, BackupJob, Database, TimelineLine
from tests.e2e.story import cast, people, present, samples, writes
from tests.e2e.story.clock import Clock
from tests.e2e.story.past import History


@dataclass(frozen=True)
class Story:
    """The demo objects that tests and screenshots start from.

    `newest` is the latest backup of "shop", which may have been made by a real worker.
    """

    clock: Clock
    boss: User
    colleague: User
    databases: dict[str, Database]
    running: BackupJob
    newest: BackupJob
    failed: BackupJob


def tell(shop_url: str = cast.SHOP_URL, real: BackupJob | None = None) -> Story:
    """Fill an empty instance with the demo data.

    `real` is an existing backup of the database "shop" in the default storage. If given, it becomes last
    night's backup.
    """
    clock = Clock.this_morning()
    boss, colleague = people.create_users(clock)
    people.subscribe(clock, boss)
    storages = cast.storages(boss, clock)
    databases = cast.databases({"mara": boss, "jonas": colleague}, shop_url, clock)
    schedules = cast.schedules(databases, storages, clock, boss)
    history = History(clock, databases, schedules, storages, real)
    history.write()
    writes.tell(clock, databases, history.newest)
    running = present.begin(clock, databases, schedules, history.newest)
    samples.take(clock, history)
    ActivityEvent.objects.all().delete()
    people.create_activity(clock, boss, colleague)
    assert TimelineLine.objects.exists()
    return Story(
        clock, boss, colleague, databases, running, history.newest["shop"], history.failed["crm"]
    )  # fmt: skip
