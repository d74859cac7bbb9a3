"""The `enqueue_restore` command, which enqueues a restore from a backup or a local file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from jobs import restoring, services, uploads
from jobs.age import private_keys
from jobs.management.aim import AimedCommand
from jobs.management.cli import Refused, acting_user
from jobs.management.key_files import read_keys
from jobs.management.sources import LATEST, backup_to_restore
from jobs.management.text import printable, size
from jobs.models import Upload
from jobs.restoring import RestoreOrder
from jobs.targets import conninfo_for

CHUNK_BYTES = 1 << 20


class Command(AimedCommand):
    help = "Queue a restore into a registered database, or beside it under another name."

    def add_arguments(self, parser: CommandParser) -> None:
        source = parser.add_mutually_exclusive_group(required=True)
        source.add_argument(
            "source",
            nargs="?",
            metavar="BACKUP_ID",
            help=f"or {LATEST}NAME: the newest full backup of a database",
        )
        source.add_argument(
            "--file",
            metavar="PATH",
            type=Path,
            help="a dump on this machine; it is stored for the worker first",
        )
        parser.add_argument(
            "--into", required=True, metavar="NAME", help="a registered database: its server and login"
        )
        parser.add_argument(
            "--key-file",
            metavar="PATH",
            help="the private key of a sealed backup, for this restore alone (-: from stdin)",
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        into = services.find_database(user, options["into"])
        order = RestoreOrder(
            database=into,
            mode=self.mode(options),
            target_name=options["as_name"] or conninfo_for(into).dbname,
            flags=self.flags(options),
            keys=private_keys(read_keys(options["key_file"])) if options["key_file"] else (),
        )
        look = partial(restoring.check_restore, by=user)
        with self._from(order, user, options) as order:
            order = self.aimed(order, look, options)
            job_id = restoring.enqueue_restore(order, by=user)
        words = f"Restore into {order.target_name} ({order.mode}) queued: {job_id}"
        self.announce(job_id, user, options, words)

    @contextmanager
    def _from(self, order: RestoreOrder, user: User, options: dict[str, Any]) -> Iterator[RestoreOrder]:
        """Yield the request with its backup or upload set. Delete the upload if the block raises."""
        if options["file"] is None:
            backup, note = backup_to_restore(user, options["source"])
            if note:
                self.remark(printable(note))
            yield replace(order, backup=backup)
            return
        upload = self._stored(options["file"], order.database.user)
        try:
            yield replace(order, upload=upload)
        except BaseException:
            uploads.delete(upload, by=user)
            raise

    def _stored(self, path: Path, owner: User) -> Upload:
        """Upload a local file to the default storage, where workers on any host can read it."""
        try:
            with path.open("rb") as file:
                expected = path.stat().st_size
                self.remark(f"Storing {printable(str(path))} ({size(expected)}) …")
                return uploads.receive(owner, path.name, iter(partial(file.read, CHUNK_BYTES), b""), expected)
        except OSError as error:
            raise Refused(f"{path} cannot be read: {error.strerror or error}") from error
