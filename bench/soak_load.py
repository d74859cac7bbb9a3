"""A steady load for the soak test: backups with retention, restores, migrations and page views."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from uuid import UUID

import psycopg
from psycopg import sql

from bench.installation import Installation
from jobs import services
from jobs.catalog import trash
from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.migrate import enqueue as migrate_enqueue
from jobs.models import BackupJob, Database, QueuedJob, Storage
from jobs.restore import enqueue as restore_enqueue
from schedules import services as schedules
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Plan, Target
from tests.listeners import Listeners
from tests.website import Website, credentials

DATABASES, KEPT = 4, 5
# The interval of each action, in seconds.
BACKUP, PAGE, RESTORE, MIGRATE, MANUAL_DELETION = 1.0, 5.0, 20.0, 60.0, 15.0
# Passes through all pages during the warm-up. Python's memory use stabilizes after about 500 requests.
ROUNDS = 60
WARM_UP_JOBS = 18  # Enough to fill three workers with five slots per queue.
STREAM_TIMEOUT = 86_400.0
# The limit on unfinished jobs, so that the queue does not grow on a machine too slow for one backup per
# second.
MAX_UNFINISHED = 20
YEARLY_CRON = "0 0 1 1 *"
UNFINISHED = {"status__in": ["pending", "active"]}
PAGES = (
    "/admin/", "/admin/jobs/backupjob/", "/admin/jobs/queuedjob/", "/admin/jobs/database/", "/live/now/",
    "/admin/schedules/schedule/", "/admin/jobs/restorejob/", "/admin/jobs/storage/", "/api/status",
    "/admin/jobs/activityevent/",
)  # fmt: skip


@dataclass
class LoadGenerator:
    """The load generator. `done` counts the actions requested so far.

    Call `run` in a thread that has its own database connection.
    """

    place: Installation
    website: Website
    done: Counter[str] = field(default_factory=Counter)

    def __post_init__(self) -> None:
        databases = self._databases()
        self._database = databases[0]
        self._schedules = [
            self._schedule(database, target)
            for database in databases
            for target in (self.place.folder, self.place.bucket)
        ]
        self.heard = 0
        self._targets: dict[UUID, str] = {}
        self._by_hand: list[UUID] = []

    def warm_up(self) -> None:
        """Fill all worker slots with each kind of job, using each storage, and request every page.

        Afterwards, each process has loaded everything it needs and has reached its peak number of threads.
        """
        for schedule in self._schedules[-2:]:
            for _ in range(WARM_UP_JOBS):
                schedules.run_now(schedule, by=self.place.user)
        self._until_done()
        for schedule in self._schedules[-2:]:
            row = BackupJob.objects.filter(schedule_id=schedule.id, status="completed").latest("completed_at")
            for number in range(WARM_UP_JOBS):
                self._restore(row, f"at_once_{number}")
            self._until_done()
        for number in range(WARM_UP_JOBS):
            self._migrate(f"at_once_{number}")
        self._until_done()
        for _ in range(ROUNDS * len(PAGES)):
            self._look()
        self.done.clear()

    def run(self, seconds: float) -> None:
        acts: dict[Callable[[], None], float] = {
            self._back_up: BACKUP, self._look: PAGE, self._restore_newest: RESTORE, self._migrate: MIGRATE,
            self._delete_by_hand: MANUAL_DELETION,
        }  # fmt: skip
        due = dict.fromkeys(acts, time.monotonic())
        until = time.monotonic() + seconds
        with Browser(self.website, credentials(self.place.user)) as browser:
            while (now := time.monotonic()) < until:
                act = min(due, key=lambda each: due[each])
                time.sleep(max(0.0, min(due[act], until) - now))
                due[act] = max(due[act] + acts[act], time.monotonic() - acts[act])
                act()
            self._until_done()
        self.heard = browser.heard

    def outcome(self) -> dict[str, int]:
        """Return the number of jobs by queue and status."""
        found = QueuedJob.objects.values_list("queue", "status")
        return dict(Counter(f"{queue} {status}" for queue, status in found))

    def _databases(self) -> list[Database]:
        return [
            register(self.place.user, f"small {number}", self._make(f"small_{number}"), by=self.place.user)
            for number in range(DATABASES)
        ]

    def _make(self, name: str) -> str:
        conninfo = conninfo_for(self.place.database)
        self._statement("CREATE DATABASE {} TEMPLATE template0", name)
        target = conninfo.replace_database(name)
        with target.connect(self.place.scratch, "bench") as session:
            session.execute("CREATE TABLE goods AS SELECT n, md5(n::text) FROM generate_series(1, 2000) AS n")
        return target.url()

    def _schedule(self, database: Database, storage: Storage) -> Schedule:
        name = f"{database.name} to {storage}"
        plan = Plan(name, YEARLY_CRON, policy=Policy(keep_last=KEPT), storages=[Target(storage)])
        return schedules.create(database, plan, by=self.place.user)

    # Actions -------------------------------------------------------------------------------------

    def _back_up(self) -> None:
        if QueuedJob.objects.filter(**UNFINISHED).count() > MAX_UNFINISHED:
            self.done["deferred backups"] += 1
            return
        schedule = self._schedules[self.done["backups"] % len(self._schedules)]
        schedules.run_now(schedule, by=self.place.user)
        self.done["backups"] += 1

    def _restore_newest(self) -> None:
        """Restore the newest backup, which retention will not delete soon, alternating storages."""
        folder = self.done["restores"] % 2 == 0
        good = BackupJob.objects.filter(status="completed", trashed_at=None, schedule_id__isnull=False)
        mine = good.filter(copies__storage=self.place.folder if folder else self.place.bucket)
        row = mine.select_related("database").order_by("-completed_at").first()
        if row is not None:
            self._restore(row, f"restored_{self.done['restores']}")

    def _restore(self, backup: BackupJob, name: str) -> None:
        database = backup.database or self._database
        order = restore_enqueue.RestoreOrder(database, "new", name, backup=backup)
        self._arriving(restore_enqueue.enqueue_restore(order, by=self.place.user), name)
        self.done["restores"] += 1

    def _migrate(self, name: str = "") -> None:
        source, name = self._database, name or f"migrated_{self.done['migrations']}"
        order = migrate_enqueue.MigrationOrder(source, source, "new", name)
        self._arriving(migrate_enqueue.enqueue_migration(order, by=self.place.user), name)
        self.done["migrations"] += 1

    def _arriving(self, job_id: UUID, name: str) -> None:
        """Record a job's target database, and drop the targets of jobs that have finished."""
        self._drop_arrived()
        self._targets[job_id] = name

    def _delete_by_hand(self) -> None:
        """Permanently delete the backup from the previous call, and enqueue another."""
        ready = BackupJob.objects.filter(id__in=self._by_hand, status="completed")
        for row in list(ready):
            trash.delete_permanently(row, by=self.place.user)
            self.done["manual deletions"] += 1
        self._by_hand = [services.enqueue_backup(self._database, {}, by=self.place.user)]

    def _look(self) -> None:
        number = self.done["pages"]
        path = PAGES[number % len(PAGES)]
        if number % len(PAGES) == len(PAGES) - 1:
            row = BackupJob.objects.filter(status="completed").latest("completed_at")
            path = f"/api/backups/{row.pk}/download" if number % 2 else f"/admin/jobs/backupjob/{row.pk}/"
        answer = self.website.request(self.place.user, "GET", path)
        answer.read()
        if answer.status not in {200, 302, 404}:  # A 404 means that the backup was just deleted.
            raise SystemExit(f"{path} returned status {answer.status}")
        self.done["pages"] += 1

    def _until_done(self) -> None:
        while QueuedJob.objects.filter(**UNFINISHED).exists():
            time.sleep(0.5)
        self._drop_arrived()

    def _drop_arrived(self) -> None:
        ended = QueuedJob.objects.filter(id__in=self._targets).exclude(**UNFINISHED)
        for job_id in list(ended.values_list("id", flat=True)):
            self._statement("DROP DATABASE IF EXISTS {} WITH (FORCE)", self._targets.pop(job_id))

    def _statement(self, statement: str, name: str) -> None:
        conninfo = conninfo_for(self.place.database).replace_database("postgres")
        with conninfo.connect(self.place.scratch, "bench") as session:
            psycopg.ClientCursor(session).execute(sql.SQL(statement).format(sql.Identifier(name)))


class Browser:
    """A context manager that reads the live event stream, like a browser with an open page."""

    def __init__(self, website: Website, headers: dict[str, str]) -> None:
        self._stop = threading.Event()
        self._website = website
        self._headers = headers
        self._thread = threading.Thread(target=self._listen, daemon=True)
        self.heard = 0

    def __enter__(self) -> Browser:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _listen(self) -> None:
        with Listeners() as streams:
            stream = streams.add(self._website.port, self._headers)
            streams.until(
                lambda: stream.ended or self._stop.is_set(), "the stream ends", seconds=STREAM_TIMEOUT
            )
            self.heard = stream.raw.count(b"\ndata: ")
