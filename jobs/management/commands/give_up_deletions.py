"""The `give_up_deletions` command, which abandons the failing deletions in a storage."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs.giving_up import failing, failing_uploads, give_up
from jobs.management.cli import PgbrCommand, acting_user, add_consent, add_user, require_consent
from jobs.management.storages import named_storage


class Command(PgbrCommand):
    help = (
        "Give up on copies and uploads that cannot be deleted because their storage is gone for ever: pgbr "
        "forgets them, whether or not their objects are still there."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("storage", metavar="STORAGE", help="the storage's name")
        add_user(parser)
        add_consent(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        storage = named_storage(user, options["storage"])
        number = failing(storage).count() + failing_uploads(storage).count()
        what = f"{number} objects in {storage.name!r} are forgotten, and may stay there for ever"
        if number:
            require_consent(self, options, what, storage.name)
        found = give_up(storage, by=user)
        self.say(
            f"Forgotten: {found.copies} copies (of {found.backups} backups nothing is left) and "
            f"{found.uploads} uploads in {storage.name!r}. Their objects may still lie there."
        )
