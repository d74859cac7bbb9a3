"""The `adopt_storage` command, which imports existing backups from a storage."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs.adopting import Adopted, adopt
from jobs.adopting.manifest import Record
from jobs.management.cli import PgbrCommand, acting_user, add_json, add_user
from jobs.management.listing import JobView
from jobs.management.storages import named_storage
from jobs.management.text import printable
from jobs.models import Storage
from jobs.models.base import Queue
from jobs.models.history import Status
from jobs.pgtools.scope import scope_of
from jobs.processors.finding import counted
from jobs.stores import default_storage
from jobs.summaries import Subject

MOST_SHOWN = 20


class Command(PgbrCommand):
    help = (
        "Take backups that lie in a storage and that pgbr does not know into its history: after the loss of "
        "its own database, or from another instance. Their databases are made without a URL. To run it "
        "again is harmless."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "storage", metavar="STORAGE", nargs="?", help="the storage's name; left out, the default one"
        )
        parser.add_argument(
            "--dry-run", action="store_true", help="tell what would be adopted, and change nothing"
        )
        add_user(parser)
        add_json(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        storage = named_storage(user, options["storage"]) if options["storage"] else default_storage()
        adopted = adopt(storage, user, by=user, dry_run=options["dry_run"])
        if options["json"]:
            for one in (*adopted.backups, *adopted.copies):
                self.emit(_as_dict(one))
        else:
            self._report(storage, adopted, options["dry_run"])
        for key, why in adopted.refused[:MOST_SHOWN]:
            self.remark(printable(f"Left alone: {key}: {why}."))
        if len(adopted.refused) > MOST_SHOWN:
            self.remark(f"Left alone: {len(adopted.refused) - MOST_SHOWN} more.")

    def _report(self, storage: Storage, adopted: Adopted, dry_run: bool) -> None:
        done = "Would adopt" if dry_run else "Adopted"
        found = counted(len(adopted.backups), "backup")
        if adopted.copies:
            found += " and " + counted(len(adopted.copies), "further copy", "further copies")
        self.say(printable(f"{done} {found} from {storage.name!r}; {adopted.known} were known."))
        if adopted.databases:
            names = ", ".join(sorted(adopted.databases))
            self.say(printable(f"Databases without a URL: {names}. Give each one with `add_database NAME`."))


def _as_dict(one: Record) -> dict[str, Any]:
    return JobView(
        id=one.job_id,
        queue=Queue.BACKUP.value,
        status=Status.COMPLETED.value,
        subject=Subject(Queue.BACKUP.value, one.name, scope=scope_of(one.flags)),
        size=one.size,
        sha256=one.sha256,
        storage_key=one.key,
        created_at=one.started_at,
        started_at=one.started_at,
        completed_at=one.ended_at,
    ).as_dict()
