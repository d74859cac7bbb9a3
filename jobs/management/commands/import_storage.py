"""The `import_storage` command, which imports existing backups from a storage."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs.catalog.adopt.importer import ImportResult, import_backups
from jobs.catalog.adopt.manifest_record import ManifestRecord
from jobs.catalog.storages import default_storage
from jobs.management.arguments import find_named_storage
from jobs.management.base import PgbrCommand, acting_user, add_json_option, add_user_option
from jobs.management.listing import JobView
from jobs.management.text import printable
from jobs.models import Storage
from jobs.models.base import Queue
from jobs.models.history import Status
from jobs.pgtools.dump.scope import scope_of
from jobs.processors.summaries import JobSubject
from jobs.util.text import pluralize

MAX_SHOWN = 20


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
        add_user_option(parser)
        add_json_option(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        storage = find_named_storage(user, options["storage"]) if options["storage"] else default_storage()
        result = import_backups(storage, user, by=user, dry_run=options["dry_run"])
        if options["json"]:
            for record in (*result.backups, *result.copies):
                self.print_json(_as_dict(record))
        else:
            self._report(storage, result, options["dry_run"])
        for key, reason in result.rejected[:MAX_SHOWN]:
            self.print_notice(printable(f"Left alone: {key}: {reason}."))
        if len(result.rejected) > MAX_SHOWN:
            self.print_notice(f"Left alone: {len(result.rejected) - MAX_SHOWN} more.")

    def _report(self, storage: Storage, result: ImportResult, dry_run: bool) -> None:
        verb = "Would adopt" if dry_run else "Adopted"
        found = pluralize(len(result.backups), "backup")
        if result.copies:
            found += " and " + pluralize(len(result.copies), "further copy", "further copies")
        self.print_line(printable(f"{verb} {found} from {storage.name!r}; {result.known} were known."))
        if result.databases:
            names = ", ".join(sorted(result.databases))
            self.print_line(
                printable(f"Databases without a URL: {names}. Give each one with `add_database NAME`.")
            )


def _as_dict(record: ManifestRecord) -> dict[str, Any]:
    return JobView(
        id=record.job_id,
        queue=Queue.BACKUP.value,
        status=Status.COMPLETED.value,
        subject=JobSubject(Queue.BACKUP.value, record.name, scope=scope_of(record.flags)),
        size=record.size,
        sha256=record.sha256,
        storage_key=record.key,
        created_at=record.started_at,
        started_at=record.started_at,
        completed_at=record.ended_at,
    ).as_dict()
