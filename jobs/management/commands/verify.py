"""The `verify` command, which checks the integrity of stored copies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from django.core.management.base import CommandParser

from jobs.catalog.storages import is_reachable_here
from jobs.catalog.survivors import not_lost
from jobs.catalog.verify import VerifyResult, verify_copy
from jobs.management.arguments import ANY_BACKUP_HELP, find_backup
from jobs.management.base import Refused, UserCommand
from jobs.management.text import format_size, printable
from jobs.models import BackupCopy, BackupJob
from jobs.models.history import Status
from jobs.models.storage import CopyState
from jobs.services import visible_to
from jobs.util.text import pluralize

OTHER_HOST_RESULT = VerifyResult("This copy is in a directory on another host. Run the command there.")


class Command(UserCommand):
    help = (
        "Verify the checksums of stored backups. Exit with status 1 if a copy is corrupt, missing or "
        "unreachable. Workers also verify each copy every VERIFY_DAYS days."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "backups",
            nargs="*",
            metavar="BACKUP_ID",
            help=ANY_BACKUP_HELP,
        )
        parser.add_argument("--all", action="store_true", help="verify all backups, newest first")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        if bool(options["backups"]) == options["all"]:
            raise Refused("Specify either backups (IDs or latest:NAME) or --all.")
        backups: Iterable[BackupJob]
        if options["all"]:
            completed = BackupJob.objects.filter(status=Status.COMPLETED, trashed_at=None)
            ids = list(visible_to(user, completed).order_by("-completed_at").values_list("id", flat=True))
            # Fetch one at a time: verification can take hours, no connection stays open during that time, and
            # some backups may be deleted.
            backups = (row for each in ids for row in BackupJob.objects.filter(id=each).defer("log"))
        else:
            backups = [find_backup(user, reference) for reference in options["backups"]]
        total = failed = 0
        for copy in _copies_to_verify(backups):
            total += 1
            result = verify_copy(copy) if is_reachable_here(copy.storage) else OTHER_HOST_RESULT
            failed += bool(result.problem)
            self._print_result(copy, result, as_json=options["json"])
        if not total:
            raise Refused("There are no stored copies to verify.")
        if not options["json"]:
            self.print_line(f"{total - failed} of {total} passed verification.")
        if failed:
            raise SystemExit(1)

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
        self.print_line(printable(f"{'FAILED' if result.problem else 'ok    '} {subject}: {detail}"))


def _copies_to_verify(backups: Iterable[BackupJob]) -> Iterator[BackupCopy]:
    """Yield the backups' valid copies, and those that were previously found corrupt."""
    states = (CopyState.GOOD, CopyState.FAILED)
    for backup in backups:
        rows = backup.copies.filter(not_lost(), state__in=states, size__isnull=False)
        yield from rows.select_related("backup", "storage").order_by("created_at")
