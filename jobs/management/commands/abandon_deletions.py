"""The `abandon_deletions` command, which abandons the failing deletions in a storage."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs.catalog.deletion import abandon_deletions, failing_copies, failing_uploads
from jobs.management.arguments import find_named_storage
from jobs.management.base import PgbrCommand, acting_user, add_user_option, add_yes_option


class Command(PgbrCommand):
    help = (
        "Give up on copies and uploads that cannot be deleted because their storage is gone for ever: pgbr "
        "forgets them, whether or not their objects are still there."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("storage", metavar="STORAGE", help="the storage's name")
        add_user_option(parser)
        add_yes_option(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        storage = find_named_storage(user, options["storage"])
        count = failing_copies(storage).count() + failing_uploads(storage).count()
        consequence = f"{count} objects in {storage.name!r} are forgotten, and may stay there for ever"
        if count:
            self.confirm(options, consequence, storage.name)
        result = abandon_deletions(storage, by=user)
        self.print_line(
            f"Forgotten: {result.copies} copies (of {result.backups} backups nothing is left) and "
            f"{result.uploads} uploads in {storage.name!r}. Their objects may still lie there."
        )
