"""The kinds of problems: one row each, with its severity and its wording in every interface.

The kinds for point-in-time recovery are in `pitr_kinds`.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from jobs.models.notification import EventKind
from pgbr.invocation import command


class Severity(StrEnum):
    """Problem severity, worst first. The values are badge names from `dashboard.pages.common.formats`."""

    BAD = "failed"
    WARN = "warning"
    NOTE = "pending"


@dataclass(frozen=True)
class Notice:
    """How a kind of problem is notified.

    `prefix` starts the key under which an alert is stored, so it must never change. `resolved` and `title`
    are templates like `ProblemKind.noun`, and may contain {noun}. The default title is the problem's own.
    Without `reminds`, it is not repeated daily.
    """

    prefix: str
    event: EventKind
    resolved: str
    title: str = ""
    reminds: bool = True


@dataclass(frozen=True)
class ProblemKind:
    """A kind of problem, with its severity, wording and suggested fix.

    - `key`: its label in the metrics.
    - `one` follows a name ("shop" + "is overdue"), and `many` a count ("12" + "schedules are overdue").
    - `noun`: the start of its title. This template may contain {name} and the keys of `Problem.facts`.
    - `notice`: its notification, if it has one.
    - `check`: the template of its check's name in doctor. It is empty if a dedicated check covers it.
    - `fails_doctor`: false if doctor only warns, whatever the severity.
    - `button`: the label of the button for `Problem.post_url`.
    """

    key: str
    level: Severity
    one: str
    many: str
    remedy: str
    noun: str = "{name}"
    notice: Notice | None = None
    check: str = "backups of {name!r}"
    fails_doctor: bool = True
    button: str = ""

    @property
    def label(self) -> str:
        return {Severity.BAD: "Problem", Severity.WARN: "Warning", Severity.NOTE: "Hint"}[self.level]

    @property
    def short_key(self) -> str:
        """The key in the status and the metrics of one server."""
        return self.key.removeprefix("pitr_")


_START_WORKER = f"Start a worker with `{command('runworker')}`."
_REPLACE_SAS = "Create a new SAS token in Azure, and enter it on the storage's page."
_STORAGE, _SCHEDULE = "The storage {name}", "Schedule {name} ({database})"
_UNHEALTHY = Notice("storage", EventKind.STORAGE, "{noun} is healthy again", "{noun} is unhealthy")

NO_WORKERS = ProblemKind(
    "no_workers", Severity.BAD, "", "workers are missing", _START_WORKER,
    notice=Notice("workers", EventKind.NO_WORKER, "A worker is running again"), check="",
)  # fmt: skip
QUEUE_WITHOUT_WORKER = ProblemKind(
    "queue_without_worker", Severity.BAD, "has no worker", "queues have no worker", _START_WORKER,
    notice=Notice("worker", EventKind.NO_WORKER, "{name} has a worker again"), check="",
)  # fmt: skip
NO_UPKEEP = ProblemKind(
    "no_upkeep", Severity.BAD, "has no worker", "workers are missing", _START_WORKER,
    notice=Notice("worker", EventKind.NO_WORKER, "Schedules are running again",
                  "No worker is running schedules"), check="",
)  # fmt: skip
DUMP_BLOCKING = ProblemKind(
    "dump_blocking", Severity.BAD, "is blocking other sessions", "jobs are blocking other sessions",
    "To release the table before the dump ends, cancel the job.", check="waiting sessions",
    fails_doctor=False, button="Cancel the job",
)  # fmt: skip
NO_STORAGE = ProblemKind(
    "no_storage", Severity.BAD, "needs a storage", "databases and schedules need a storage",
    "Select a storage that is not read-only for each.", check="storage for {name}",
)  # fmt: skip
STORAGE_TEST_FAILED = ProblemKind(
    "storage_test_failed", Severity.BAD, "failed its last test", "storages failed their last test",
    "Fix the error, then test the storage again.", _STORAGE, _UNHEALTHY, check="last test of {name!r}",
    fails_doctor=False,  # Its own test of the storage decides that.
)  # fmt: skip
SWEEP_FAILED = ProblemKind(
    "scan_failed", Severity.BAD, "could not be scanned", "storages could not be scanned",
    "Test the storage to check that it is reachable.", _STORAGE, _UNHEALTHY, check="scan of {name!r}",
)  # fmt: skip
WRONG_DIRECTORY = ProblemKind(
    "wrong_directory", Severity.BAD, "is not available to a worker", "storages are not available to a worker",
    "That worker cannot write to the storage until it sees the right directory.", _STORAGE,
    Notice("directory", EventKind.STORAGE, "{noun} is available to all running workers again"),
    "directory of {name!r}",
)  # fmt: skip
LOW_SPACE = ProblemKind(
    "low_space", Severity.WARN, "is running out of space", "storages are running out of space",
    "Free disk space, enlarge the disk, or keep fewer backups.", _STORAGE,
    Notice("space", EventKind.STORAGE, "{noun} has enough free space again"), "free space of {name!r}",
)  # fmt: skip
SAS_EXPIRING = ProblemKind(
    "sas_expiring", Severity.WARN, "has a SAS token that expires soon",
    "storages have SAS tokens that expire soon", _REPLACE_SAS, _STORAGE,
    Notice("sas", EventKind.STORAGE, "{noun} has new credentials"), "SAS token of {name!r}",
)  # fmt: skip
SAS_EXPIRED = ProblemKind(
    "sas_expired", Severity.BAD, "has an expired SAS token", "storages have expired SAS tokens", _REPLACE_SAS,
    _STORAGE, Notice("sas-expired", EventKind.STORAGE, "{noun} has working credentials again"),
    "SAS token of {name!r}",
)  # fmt: skip
LOCKS_NOT_EXTENDED = ProblemKind(
    "locks_not_extended", Severity.BAD, "has locks that could not be extended",
    "storages have locks that could not be extended",
    "Fix the error before the locks end. pgbr tries again every hour.", _STORAGE,
    Notice("locks", EventKind.STORAGE, "{noun} no longer has an alert about its locks"), "locks in {name!r}",
)  # fmt: skip
HOST_UNSEEN = ProblemKind(
    "host_unseen", Severity.BAD, "is on an unseen host", "storages are on unseen hosts",
    "Start a worker on each host, or declare it lost.", _STORAGE,
    Notice("unseen", EventKind.STORAGE, "{noun} is no longer reported as unseen",
           "The host of the storage {name} is unseen"),
    "host of {name!r}",
)  # fmt: skip
NO_SURVIVOR = ProblemKind(
    "no_survivor", Severity.BAD, "has no surviving backup", "databases have no surviving backup",
    "Back it up to another storage now.",
    notice=Notice("survivor", EventKind.STORAGE, "The alert that {name} has no surviving backup has ended"),
)  # fmt: skip
COPIES_CORRUPT = ProblemKind(
    "copies_corrupt", Severity.BAD, "can no longer be restored", "storages have corrupt or missing copies",
    "Check the storage, and run a new backup. Then delete the backups that have no intact copy.",
    check="copies in {storage!r}", fails_doctor=False,
    notice=Notice("copies", EventKind.STORAGE, "There are no more corrupt or missing copies in {storage}"),
)  # fmt: skip
BACKUP_SHRANK = ProblemKind(
    "anomaly", Severity.BAD, "has changed unexpectedly", "databases have changed unexpectedly",
    "If a table was emptied by mistake, first stop the applications that write to it. "
    "If this is expected, acknowledge the alert. The previous backup is kept until then.",
    "The backup of {name}", Notice("alarm", EventKind.SHRUNK, "The anomaly alert for {name} is resolved"),
    "anomaly in {name!r}", fails_doctor=False,
)  # fmt: skip
SCHEDULE_BROKEN = ProblemKind(
    "schedule_broken", Severity.BAD, "cannot run", "schedules cannot run",
    "Edit the schedule to fix the error.", _SCHEDULE,
    Notice("broken", EventKind.OVERDUE, "{noun} can run again"), check="",
)  # fmt: skip
SCHEDULE_OVERDUE = ProblemKind(
    "schedule_overdue", Severity.BAD, "is overdue", "schedules are overdue",
    "Check that a worker is running and that the queue is not blocked.",
    _SCHEDULE, Notice("overdue", EventKind.OVERDUE, "{noun} is no longer overdue"), check="",
)  # fmt: skip
SCHEDULE_FAILING = ProblemKind(
    "schedule_failing", Severity.BAD, "keeps failing", "schedules keep failing",
    "Check the schedule's last run. Other backups of the database succeed.", _SCHEDULE, check="",
)  # fmt: skip
SCHEDULE_DRILL_FAILED = ProblemKind(
    "schedule_drill_failed", Severity.BAD, "did not pass its last drill",
    "schedules did not pass their last drill",
    "Fix the cause shown on the drill's page, then run a drill of the newest backup.", _SCHEDULE, check="",
)  # fmt: skip
SCHEDULE_REFRESH_FAILED = ProblemKind(
    "schedule_refresh_failed", Severity.BAD, "could not refresh its target",
    "schedules could not refresh their targets", "Fix the cause, then run the schedule again.", _SCHEDULE,
    check="",
)  # fmt: skip
COPIES_LAGGING = ProblemKind(
    "copies_lagging", Severity.WARN, "has failed or late copies", "schedules have failed or late copies",
    "Test the schedule's additional storages.", _SCHEDULE,
    Notice("copies", EventKind.STORAGE, "Copies of schedule {name} ({database}) are up to date",
           "Copies of schedule {name} ({database}) are lagging"), check="",
)  # fmt: skip
RETENTION_FAILED = ProblemKind(
    "retention_failed", Severity.WARN, "cannot delete expired backups",
    "schedules cannot delete expired backups",
    "Fix the error. Retention is retried automatically.", _SCHEDULE, check="",
)  # fmt: skip
NO_SELF_BACKUP = ProblemKind(
    "no_metadata_backup", Severity.WARN, "is not backed up", "are not backed up",
    "This is pgbr's own database, with your schedules, users and credentials. "
    f"Schedule its backups with `{command('schedule add-metadata')}`.", check="backup of pgbr itself",
    button="Schedule metadata backups",
)  # fmt: skip
SUSPECT_JOB = ProblemKind(
    "suspect_recovery", Severity.BAD, "may have written wrong rows",
    "recoveries and repairs may have written wrong rows", "Repeat each into a copy, and compare the rows.",
    notice=Notice("suspect", EventKind.FAILED, "{name} is no longer reported", reminds=False),
    check="earlier recoveries", fails_doctor=False, button="Dismiss",
)  # fmt: skip
KEPT_ROWS = ProblemKind(
    "kept_rows", Severity.WARN, "holds rows for Undo that should be dropped",
    "jobs keep rows for Undo that should be dropped", "Drop the kept rows on each job's page.",
    notice=Notice("kept-rows", EventKind.FAILED, "{name} is no longer reported", reminds=False),
    check="rows kept for Undo",
)  # fmt: skip
KEPT_SLOTS = ProblemKind(
    "kept_slots", Severity.WARN, "still has replication slots", "previous databases have replication slots",
    "Unless you will swap the databases back, stop the consumers, drop the slots, create them in the live "
    "database and resynchronize the consumers.",
    notice=Notice("kept-slots", EventKind.FAILED, "{name} no longer has an alert about replication slots"),
    check="slots of previous databases",
)  # fmt: skip

BACKUP_FAILED = ProblemKind(
    "backup_failed", Severity.BAD, "could not be backed up", "databases could not be backed up",
    "Open the job for details, fix the cause, and run the backup again.",
)  # fmt: skip
BACKUP_FAILED_DRILL = ProblemKind(
    "backup_failed_drill", Severity.BAD, "has a backup that failed its drill",
    "databases have a backup that failed its drill",
    "Review the drill's findings, then run a new backup.", check="latest backups",
)  # fmt: skip
BACKUP_CORRUPT = ProblemKind(
    "backup_damaged", Severity.BAD, "has a corrupt latest backup", "databases have a corrupt latest backup",
    "No intact copy is left. Check the storage, then run a new backup.", check="latest backups",
)  # fmt: skip
CLIENT_TOOLS_TOO_OLD = ProblemKind(
    "client_tools_too_old", Severity.BAD, "is newer than the client tools",
    "databases are newer than the client tools of any worker",
    f"Install newer tools on the workers, for example with `{command('pgtools install MAJOR')}`.",
    check="tools for {name!r}",
)  # fmt: skip
NOT_SWITCHED = ProblemKind(
    "not_switched", Severity.BAD, "was restored on a new server, but not switched over",
    "databases were restored on new servers, but not switched over",
    "Switch over, so that its backups continue on the new server.",
)  # fmt: skip
NO_URL = ProblemKind(
    "no_url", Severity.WARN, "has no connection URL", "databases have no connection URL",
    "Enter the URL on the database's page. Databases imported from a storage have none.",
    check="database {name!r}",
)  # fmt: skip
NO_GOOD_BACKUP = ProblemKind(
    "no_good_backup", Severity.WARN, "has no successful dump", "databases have no successful dump",
    "Run a backup now.",
)  # fmt: skip
SCHEMA_ONLY_BACKUPS = ProblemKind(
    "schema_only_backups", Severity.WARN, "has only schema-only backups",
    "databases have only schema-only backups",
    "These backups contain no rows. Run a full backup.",
)  # fmt: skip
NO_FULL_BACKUP = ProblemKind(
    "no_full_backup", Severity.NOTE, "has no full backup", "databases have no full backup",
    "Run a full backup, unless the partial backups contain everything you need.",
)  # fmt: skip
DATABASES_VANISHED = ProblemKind(
    "databases_vanished", Severity.WARN, "has databases missing from its server",
    "servers have missing databases",
    "Check whether they were dropped on purpose.", check="discovery on {name!r}",
)  # fmt: skip
DISCOVERY_FAILED = ProblemKind(
    "discovery_failed", Severity.WARN, "has an auto-discovery error", "servers have auto-discovery errors",
    "See the database's page for details.", check="discovery on {name!r}",
)  # fmt: skip
NO_OFFSITE_COPY = ProblemKind(
    "no_offsite_copy", Severity.WARN, "has no off-site copy of its latest backup",
    "databases have no off-site copy of their latest backup",
    "Add a remote storage.",
)  # fmt: skip
NOTIFICATION_FAILED = ProblemKind(
    "notification_failed", Severity.WARN, "did not receive its last notification",
    "notification channels are failing",
    "Check the channel's settings, then send a test message.", check="channel {name!r}",
)  # fmt: skip
NO_NOTIFICATIONS = ProblemKind(
    "no_notifications", Severity.NOTE, "is notified when a backup fails", "are notified when a backup fails",
    "Add a channel under Settings → Notifications, then send a test message.",
)  # fmt: skip
NOT_SCHEDULED = ProblemKind(
    "not_scheduled", Severity.NOTE, "is only backed up manually", "databases are only backed up manually",
    "Add a schedule.",
)  # fmt: skip
DATA_CHANGED = ProblemKind(
    "data_changed", Severity.BAD, "had a drop or a large change", "drops and large changes are recent",
    "If this was a mistake, follow its alarm on the Overview. Otherwise, dismiss it there.",
    check="changes in {name!r}", fails_doctor=False,
)  # fmt: skip
CONFIG_REJECTED = ProblemKind(
    "config_rejected", Severity.BAD, "was not applied",
    "errors kept the configuration file from being applied",
    "pgbr is running with its previous settings. Correct the file in `PGBR_CONFIG`, then restart pgbr.",
    check="configuration file",
)  # fmt: skip
