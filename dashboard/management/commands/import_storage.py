"""The `import_storage` command, which imports existing backups from a storage."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.arguments import find_named_storage, read_time
from dashboard.management.base import Refused, UserCommand
from dashboard.management.text import printable
from jobs.catalog.encryption import lapsed_encryption_warning
from jobs.catalog.importing.importer import ImportResult, import_backups
from jobs.catalog.importing.manifest_record import ManifestRecord
from jobs.catalog.overwrites import earlier_version_advice
from jobs.catalog.storages import default_storage, disabled_message, store_for
from jobs.history.listing import JobView
from jobs.kinds import BY_NAME
from jobs.models import PitrServer, Storage
from jobs.models.history import Status
from jobs.pitr.importing.importer import PitrImport, ServerImport, import_servers
from jobs.pitr.source.slot import drop_sql
from jobs.pitr.wal.layout import server_key
from jobs.runtime.summaries import JobSubject
from pgbr.invocation import command
from pgbr.postgres.dump.scope import scope_of
from pgbr.storage.object_names import manifest_key
from pgbr.util.text import pluralize
from schedules.past_storage import show_past, show_present

MAX_SHOWN = 20
OFF = "off"


class Command(UserCommand):
    help = (
        "Import existing backups from a storage, for example after losing the metadata database. "
        "Their databases are added without a URL. It is safe to run again."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "storage", metavar="STORAGE", nargs="?", help="storage name (default: the default storage)"
        )
        parser.add_argument("--dry-run", action="store_true", help="report without importing")
        parser.add_argument(
            "--include-deleted",
            action="store_true",
            help="also import deleted backups that a versioned bucket still holds behind delete markers",
        )
        parser.add_argument(
            "--as-of",
            metavar="TIME",
            help='read a versioned bucket as it was at this time, such as "2025-03-01 14:30 UTC"; '
            'the storage stays read-only until you pass "off"',
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        name = options["storage"]
        storage = find_named_storage(user, name) if name else default_storage("Name the storage to import.")
        if options["as_of"] is not None and options["as_of"].strip().lower() == OFF:
            self._end_read_only(storage, user, dry_run=options["dry_run"])
            return
        if options["as_of"] is not None:
            as_of = read_time(options["as_of"], self.print_notice)
            show_past(storage, as_of, by=user, dry_run=options["dry_run"])
        result = import_backups(
            storage, user, by=user, dry_run=options["dry_run"], include_deleted=options["include_deleted"]
        )
        pitr = PitrImport()
        if user.is_superuser:
            pitr = import_servers(
                storage, by=user, dry_run=options["dry_run"], include_deleted=options["include_deleted"]
            )
        result.rejected += pitr.rejected
        records = [*result.backups, *result.copies]
        for found in pitr.servers:
            records += found.base_backups
        if options["json"]:
            for record in records:
                self.print_json(_as_dict(record))
        else:
            self._report(storage, result, options["dry_run"])
            for found in pitr.servers:
                self._report_server(found, options["dry_run"])
        for found in pitr.servers:
            if found.is_new and not options["dry_run"]:
                self.print_notice(printable(_new_server_notice(found.server)))
        self._print_notices(storage, result, records)
        if storage.as_of and not options["dry_run"]:
            self.print_notice(printable(disabled_message(storage)))

    def _end_read_only(self, storage: Storage, user: User, *, dry_run: bool) -> None:
        if dry_run:
            raise Refused(f"--dry-run cannot be combined with --as-of {OFF}.")
        corrupt = show_present(storage, by=user)
        self.print_notice(
            printable(f"The storage {storage.name!r} is writable, and shows the current files.")
        )
        if corrupt:
            self.print_notice(
                f"The current version of {pluralize(corrupt, 'overwritten file')} is corrupt. Take a new "
                "backup, or use `--as-of` again to read the earlier versions."
            )

    def _print_notices(self, storage: Storage, result: ImportResult, records: list[ManifestRecord]) -> None:
        """Report what was not imported, and what the user should change about the storage."""
        for key, reason in result.rejected[:MAX_SHOWN]:
            self.print_notice(printable(f"Skipped: {key}: {reason}."))
        if len(result.rejected) > MAX_SHOWN:
            self.print_notice(f"Skipped: {len(result.rejected) - MAX_SHOWN} more.")
        if advice := _overwrite_advice(storage, result):
            self.print_notice(printable(advice))
        if lapsed := lapsed_encryption_warning(storage):
            self.print_notice(printable(f"warning: {' '.join(lapsed)}"))
        if result.omits_deleted:
            self.print_notice("The bucket still holds deleted backups. `--include-deleted` imports them.")
            if storage.as_of is None:
                self.print_notice("If they may also have been overwritten, use `--as-of` instead.")
        hidden = sum(record.hidden for record in records)
        if hidden:
            self.print_notice(
                f"Delete markers hide {pluralize(hidden, 'backup file')}. Remove the markers at the provider "
                "before a lifecycle rule removes the files."
            )

    def _report(self, storage: Storage, result: ImportResult, dry_run: bool) -> None:
        verb = "Would import" if dry_run else "Imported"
        found = pluralize(len(result.backups), "backup")
        if result.copies:
            found += " and " + pluralize(len(result.copies), "additional copy", "additional copies")
        self.print_line(printable(f"{verb} {found} from {storage.name!r} ({result.known} already known)."))
        if result.databases:
            names = ", ".join(sorted(result.databases))
            self.print_line(
                printable(
                    f"Databases without a URL: {names}. Set each URL with `{command('database add NAME')}`."
                )
            )

    def _report_server(self, found: ServerImport, dry_run: bool) -> None:
        verb = "Would import" if dry_run else "Imported"
        bases, wal = pluralize(len(found.base_backups), "base backup"), pluralize(found.wal_files, "WAL file")
        self.print_line(printable(f"{verb} {bases} and {wal} of the server {found.server.name!r}."))


def _overwrite_advice(storage: Storage, result: ImportResult) -> str:
    """Return advice for the first of the listed skipped files that was overwritten, or ""."""
    store = store_for(storage)
    for skipped, _ in result.rejected[:MAX_SHOWN]:
        keys = [server_key(skipped)] if skipped.endswith("/") else [skipped, manifest_key(skipped)]
        for key in keys:
            if advice := earlier_version_advice(store, key):
                return f"{key}:{advice}"
    return ""


def _new_server_notice(server: PitrServer) -> str:
    return (
        f"Point-in-time recovery is disabled for the imported server {server.name!r}. "
        f"`{command('pitr status')}` shows what can be recovered. If the instance that wrote it is gone, "
        f"drop its slot, which can fill the server's disk: {drop_sql(server.slot_name)}"
    )


def _as_dict(record: ManifestRecord) -> dict[str, Any]:
    return JobView(
        id=record.job_id,
        status=Status.COMPLETED.value,
        subject=JobSubject(BY_NAME["backup"], record.name, scope=scope_of(record.flags)),
        size=record.size,
        sha256=record.sha256,
        storage_key=record.key,
        created_at=record.started_at,
        started_at=record.started_at,
        completed_at=record.ended_at,
        label=record.label,
    ).as_dict()
