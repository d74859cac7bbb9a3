"""The `enqueue_restore` command, which enqueues a restore from a backup or a local file."""

from __future__ import annotations

import shlex
from argparse import SUPPRESS, Action, ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.arguments import FULL_BACKUP_HELP, backup_to_restore, names_database
from dashboard.management.base import Refused, account_options, acting_user
from dashboard.management.target_command import TargetCommand
from dashboard.management.text import format_size, printable
from jobs import services
from jobs.access.destructive import unreported
from jobs.catalog.latest import LATEST_PREFIX
from jobs.catalog.uploads.store import delete_upload, receive_upload
from jobs.models import BackupJob, Upload
from jobs.requests.build import build_restore
from pgbr.invocation import command

CHUNK_BYTES = 1 << 20


class _ReferToRecovery(Action):
    def __call__(self, parser: ArgumentParser, _: Namespace, __: Any, flag: str | None = None) -> NoReturn:
        example = f"{command('recover')} NAME {flag} TIME --into NAME --as COPY"
        parser.error(f"A restore loads one backup. To go back to a point in time, run `{example}`.")


class Command(TargetCommand):
    help = "Restore a backup or a dump file."

    def add_arguments(self, parser: CommandParser) -> None:
        source = parser.add_mutually_exclusive_group(required=True)
        source.add_argument(
            "source",
            nargs="?",
            metavar="BACKUP_ID",
            help=FULL_BACKUP_HELP,
        )
        source.add_argument(
            "--file",
            metavar="PATH",
            type=Path,
            help="upload and restore a local dump file",
        )
        parser.add_argument(
            "--into", metavar="NAME", help="the database whose server and credentials are used (required)"
        )
        parser.add_argument(
            "--key-file",
            metavar="PATH",
            help="private key of an encrypted backup, used only for this restore (- for stdin)",
        )
        parser.add_argument("--at", "--before", action=_ReferToRecovery, help=SUPPRESS)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"], options["team"])
        _require_backup_and_target(user, options)
        into = services.find_database(user, options["into"])
        choices = self.choices(options)  # An invalid request must not upload a file.
        with self._source(user, into.user, options) as source:
            job_id, queued = self.submit(build_restore(source, into, choices), user, options)
        self.announce(job_id, user, options, f"Restore {queued}")

    @contextmanager
    def _source(self, user: User, owner: User, options: dict[str, Any]) -> Iterator[BackupJob | Upload]:
        """Yield the named backup, or an upload of --file. Delete the upload if the block raises."""
        if options["file"] is None:
            backup, note = backup_to_restore(user, options["source"])
            if note:
                self.print_notice(printable(note))
            yield backup
            return
        upload = self._upload_file(options["file"], owner)
        try:
            yield upload
        except BaseException:
            with unreported():  # The user still has the file, so nothing is lost.
                delete_upload(upload, by=user)
            raise

    def _upload_file(self, path: Path, owner: User) -> Upload:
        """Upload a local file to the default storage, where workers on any host can read it."""
        try:
            with path.open("rb") as file:
                expected = path.stat().st_size
                self.print_notice(f"Uploading {printable(str(path))} ({format_size(expected)}) …")
                return receive_upload(owner, path.name, iter(partial(file.read, CHUNK_BYTES), b""), expected)
        except OSError as error:
            raise Refused(f"{path} cannot be read: {error.strerror or error}") from error


def _require_backup_and_target(user: User, options: dict[str, Any]) -> None:
    """Refuse to guess either one. After a mistake, the newest backup may already contain that mistake."""
    source, into = options["source"] or "", options["into"]
    name = source.removeprefix(LATEST_PREFIX)
    if (name == source or into is None) and names_database(user, name):
        words = [LATEST_PREFIX + name, "--into", into or name, "--as", options["as_name"] or f"{name}_copy"]
        raise Refused(
            "A restore needs a backup and --into. To restore the newest backup as a new database, run "
            f"`{command('restore')} {shlex.join(words)}{account_options(options)}`. "
            f"`{command('backups')}` lists the other backups."
        )
    if into is None:
        raise Refused("Add --into NAME for the target's server, and --as DBNAME for a new database there.")
