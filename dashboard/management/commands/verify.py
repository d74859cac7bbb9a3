"""The `verify` command, which checks the integrity of stored copies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.arguments import ANY_BACKUP_HELP, find_backup, names_database
from dashboard.management.base import Refused, UserCommand
from dashboard.management.text import format_size, printable
from jobs.catalog.storages import is_reachable_here
from jobs.catalog.usable_copies import not_lost
from jobs.catalog.verify import VerifyResult, verify_copy
from jobs.databases.lookup import find_database
from jobs.models import BackupCopy, BackupJob
from jobs.models.history import Status
from jobs.models.pitr import BaseBackup, PitrServer
from jobs.models.storage import CopyState
from jobs.pitr.wal_verification import WalResult, verify_wal
from jobs.services import visible_to
from pgbr.invocation import command
from pgbr.util.text import pluralize

MAX_LISTED = 3
OTHER_HOST_RESULT = VerifyResult("This copy is in a directory on another host. Run the command there.")


class Command(UserCommand):
    help = (
        "Verify the checksums of stored backups and of the WAL after base backups, and repair WAL from its "
        "other copy. Exit with status 1 if a copy remains corrupt, missing or unreachable. Workers also "
        "verify each backup, but no WAL, every VERIFY_DAYS days. To test that a backup restores, run a drill."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "backups",
            nargs="*",
            metavar="BACKUP_ID",
            help=f"{ANY_BACKUP_HELP}, or NAME for all its dumps",
        )
        parser.add_argument(
            "--all", action="store_true", help="verify all backups, newest first, and all WAL"
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        if bool(options["backups"]) == options["all"]:
            raise Refused("Specify either backups (IDs or latest:NAME) or --all.")
        backups: Iterable[BackupJob]
        if options["all"]:
            backups = _completed_backups(user)
        else:
            backups = list(_named_backups(user, options["backups"]))
        total = failed = 0
        for copy in _copies_to_verify(backups):
            total += 1
            result = verify_copy(copy) if is_reachable_here(copy.storage) else OTHER_HOST_RESULT
            if result.problem:
                failed += 1
            self._print_result(copy, result, as_json=options["json"])
        if user.is_superuser:
            selected = None if options["all"] else backups
            for server, base in _wal_to_verify(selected):
                start_lsn = 0
                if base and not options["all"]:
                    start_lsn = base.start_lsn
                for wal in verify_wal(server, start_lsn):
                    total += 1
                    if wal.problems:
                        failed += 1
                    self._print_wal(server, base, wal, as_json=options["json"])
        if not total:
            raise Refused("There are no stored copies to verify.")
        if not options["json"]:
            self.print_line(f"{total - failed} of {total} passed verification.")
        if failed:
            raise SystemExit(1)
        if not options["json"]:
            drill = command("backups drill latest:NAME")
            self.print_line(f"Checksums do not show that a backup restores. To test that, run `{drill}`.")

    def _print_result(self, copy: BackupCopy, result: VerifyResult, *, as_json: bool) -> None:
        if as_json:
            self.print_json(
                {
                    "backup": str(copy.backup_id),
                    "database": copy.backup.database_name,
                    **copy.backup.scope.as_dict(),
                    "storage": copy.storage.name,
                    "key": copy.storage_key,
                    "size": copy.size,
                    "ok": not result.problem,
                    "problem": result.problem or None,
                    "tables": result.tables,
                }
            )
            return
        scope = "" if copy.backup.scope.is_full else f" ({copy.backup.scope.label})"
        subject = f"{copy.backup.database_name} {copy.backup_id}{scope} in {copy.storage.name}"
        tables = "" if result.tables is None else f", data for {pluralize(result.tables, 'table')}"
        detail = result.problem or f"{format_size(copy.size)}, checksum OK{tables}"
        if copy.hidden and not result.problem:
            detail += ", hidden behind a delete marker"
        self.print_line(f"{'FAILED' if result.problem else 'ok':<7}" + printable(f"{subject}: {detail}"))

    def _print_wal(
        self, server: PitrServer, base: BaseBackup | None, wal: WalResult, *, as_json: bool
    ) -> None:
        problems = list(dict.fromkeys(wal.problems))
        problem = " ".join(problems[:MAX_LISTED])
        if len(problems) > MAX_LISTED:
            problem += f" There are {len(problems)} problems in all."
        if as_json and not (problem or wal.repaired):
            return  # Programs expect one object for each copy of a healthy backup.
        if as_json:
            # It has the keys and types of a base backup's object, for programs that expect only those.
            self.print_json(
                {
                    "backup": str(base.backup_id) if base else "",
                    "database": server.name,
                    **BackupJob(flags={"physical": True}).scope.as_dict(),
                    "storage": wal.storage.name,
                    "key": wal.folder,
                    "size": wal.size,
                    "ok": not problem,
                    "problem": problem or None,
                    "tables": None,
                    "wal": {"files": wal.files, "repaired": wal.repaired},
                }
            )
            return
        subject = f"{server.name} WAL in {wal.storage.name}"
        detail = problem or f"{pluralize(wal.files, 'file')}, {format_size(wal.size)}, checksums OK"
        self.print_line(f"{'FAILED' if problem else 'ok':<7}" + printable(f"{subject}: {detail}"))
        for key in wal.repaired:
            self.print_line(f"       repaired {printable(key)}")


def _named_backups(user: User, references: Iterable[str]) -> Iterator[BackupJob]:
    for reference in references:
        if names_database(user, reference):
            backups = list(_completed_backups(user, database=find_database(user, reference)))
            if not backups:
                raise Refused(f"{reference} has no dumps to verify. --all also verifies base backups.")
            yield from backups
        else:
            yield find_backup(user, reference)


def _completed_backups(user: User, **filters: object) -> Iterator[BackupJob]:
    """Yield the completed backups that the user can see and that are not in the trash, newest first."""
    completed = BackupJob.objects.filter(status=Status.COMPLETED, trashed_at=None, **filters)
    ids = list(visible_to(user, completed).order_by("-completed_at").values_list("id", flat=True))
    # Fetch one at a time: verification can take hours, no connection stays open during that time, and some
    # backups may be deleted.
    for backup_id in ids:
        yield from BackupJob.objects.filter(id=backup_id).defer("log")


def _wal_to_verify(backups: Iterable[BackupJob] | None) -> Iterator[tuple[PitrServer, BaseBackup | None]]:
    """Yield each server with its oldest base backup in `backups`. None selects all servers."""
    for server in PitrServer.objects.exclude(segment_bytes=None):
        bases = BaseBackup.objects.filter(server=server).order_by("start_lsn")
        if backups is None:
            yield server, bases.first()
        elif oldest := bases.filter(backup__in=backups).first():
            yield server, oldest


def _copies_to_verify(backups: Iterable[BackupJob]) -> Iterator[BackupCopy]:
    """Yield the backups' valid copies, and those that were previously found corrupt."""
    states = (CopyState.GOOD, CopyState.FAILED)
    for backup in backups:
        rows = backup.copies.filter(not_lost(), state__in=states, size__isnull=False)
        yield from rows.select_related("backup", "storage").order_by("created_at")
