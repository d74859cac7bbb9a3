"""The `download_backup` command, which writes a backup's file to disk or to stdout."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, cast

from django.contrib.auth.models import User
from django.core.management.base import CommandError, CommandParser

from dashboard.management.arguments import FULL_BACKUP_HELP, backup_to_restore
from dashboard.management.base import Refused, UserCommand
from dashboard.management.output_file import STDOUT, add_output_options, destination, new_file
from dashboard.management.text import format_size, printable
from jobs.catalog.artifact import BackupFile, VerifyingReader, copy_backup_file
from jobs.catalog.download import (
    decryption_command,
    download_any_copy,
    download_filename,
    require_good_copies,
)
from jobs.history.listing import backup_as_dict
from jobs.models import BackupCopy, BackupJob
from pgbr.storage.base import StoreError, never_stop


class Command(UserCommand):
    help = (
        "Download a backup and verify its checksum. If a copy is corrupt or unreachable, the next one is "
        "used. Exit with status 1 if none is intact."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("backup", metavar="BACKUP_ID", help=FULL_BACKUP_HELP)
        add_output_options(parser)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        to_stdout = options["output"] == STDOUT
        if to_stdout and options["json"]:
            raise Refused("--json and `--output -` both write to stdout. Download to a file, or omit --json.")
        if to_stdout and self.stdout.isatty():
            raise Refused("A backup cannot be written to a terminal. Redirect stdout, or use --output PATH.")
        user = self.acting_user(options)
        backup, note = backup_to_restore(user, options["backup"])
        if note:
            self.print_notice(printable(note))
        name = download_filename(backup, require_good_copies(backup)[0])
        try:
            if to_stdout:
                self._stream(backup, user)
            else:
                name = str(self._save(backup, user, name, options))
        except StoreError as error:
            raise CommandError(printable(f"The download failed: {error}"), returncode=1) from error
        except BrokenPipeError:
            raise
        except OSError as error:
            where = "stdout" if to_stdout else options["output"]
            raise Refused(f"Cannot write to {where}: {error.strerror or error}.") from error
        if backup.manifest_dict.get("sealed"):
            self.print_notice(printable(_decryption_advice(None if to_stdout else name)))

    def _stream(self, backup: BackupJob, user: User) -> None:
        """Write the backup to stdout. Output cannot be taken back, so a first pass finds an intact copy."""
        copy = download_any_copy(
            backup, lambda stored: VerifyingReader(stored, never_stop).read_all(), self._skipped, by=user
        )
        _write_verified(cast(BinaryIO, self.stdout.buffer), copy_backup_file(copy))

    def _save(self, backup: BackupJob, user: User, name: str, options: dict[str, Any]) -> Path:
        path = destination(options["output"], name)
        with new_file(path, overwrite=options["force"]) as file:
            copy = download_any_copy(backup, partial(_rewrite, file), self._skipped, by=user)
        if options["json"]:
            self.print_json(backup_as_dict(backup) | {"path": str(path), "storage": copy.storage.name})
        else:
            saved = f"Saved {path} ({format_size(copy.size)}) from {copy.storage.name}, checksum OK."
            self.print_line(printable(saved))
        return path

    def _skipped(self, copy: BackupCopy, error: Exception) -> None:
        self.print_notice(printable(f"Skipping the copy in {copy.storage.name}: {error}"))


def _rewrite(file: BinaryIO, stored: BackupFile) -> None:
    file.seek(0)
    file.truncate()
    _write_verified(file, stored)


def _write_verified(file: BinaryIO, stored: BackupFile) -> None:
    reader = VerifyingReader(stored, never_stop)
    file.writelines(reader)
    reader.require_intact()
    file.flush()


def _decryption_advice(path: str | None) -> str:
    verb = "pipe it to" if path is None else "run"
    return (
        f"The backup is encrypted. To decrypt it with your private key, {verb} `{decryption_command(path)}`."
    )
