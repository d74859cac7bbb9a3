"""The `encrypt_storage` command, which configures the encryption of a storage."""

from __future__ import annotations

import shlex
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import find_named_storage, read_keys
from dashboard.management.base import PgbrCommand, Refused, add_user_option, add_yes_option
from dashboard.management.text import printable
from jobs.catalog.encryption import delete_private_keys, missing_key_warning, set_encryption
from jobs.models import Storage
from pgbr.crypto import age
from pgbr.invocation import command

KEY_LOSS_WARNING = (
    "If you lose this key, the backups encrypted with it cannot be recovered. It is shown only once. "
    "Store it in two places, at least one of them off this host."
)


class Command(PgbrCommand):
    help = "Encrypt new backups in a storage with age. Reading them requires a matching private key."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("storage", metavar="STORAGE", nargs="?", help="storage name")
        actions = parser.add_mutually_exclusive_group(required=True)
        actions.add_argument(
            "--new-key", action="store_true", help="generate and print a private key; change nothing"
        )
        actions.add_argument(
            "--key-file", metavar="PATH", help="public or private age keys, one per line (- for stdin)"
        )
        actions.add_argument("--disable", action="store_true", help="stop encrypting new backups")
        actions.add_argument(
            "--delete-keys",
            action="store_true",
            help="delete the stored private keys",
        )
        parser.add_argument(
            "--keep",
            action="store_true",
            help="store the private keys from --key-file in pgbr for drills and restores",
        )
        add_yes_option(parser)
        add_user_option(parser)

    def handle(self, **options: Any) -> None:
        if options["new_key"]:
            self._print_new_key()
            name = shlex.quote(options["storage"] or "STORAGE")
            start = f"{command('storage encrypt')} {name} --key-file PATH"
            if options["keep"]:
                start += " --keep"
            self.print_notice(printable(f"Nothing was changed. Save the key in a file, and run `{start}`."))
            return
        if not options["storage"]:
            raise Refused(f"Specify a storage: `{command('storage encrypt STORAGE')}`.")
        user = self.acting_user(options)
        storage = find_named_storage(user, options["storage"])
        if options["delete_keys"]:
            consequence = "Encrypted backups will be unrecoverable unless you have another copy of the key"
            self.confirm(options, consequence, storage.name)
            delete_private_keys(storage, by=user)
            self.print_line(
                printable(f"Deleted the private keys of {storage.name!r}. Restores will ask for a key.")
            )
            self._warn(storage)
            return
        public, private = age.parse_keys(read_keys(options["key_file"])) if options["key_file"] else ([], [])
        if not options["disable"] and not public:
            raise Refused(f"There is no key in {options['key_file']}.")
        if options["keep"] and not private:
            raise Refused("There is no private key to keep. --keep requires a --key-file that contains one.")
        set_encryption(storage, public, private if options["keep"] else (), by=user)
        state = f"be encrypted to {' and '.join(public)}" if public else "no longer be encrypted"
        self.print_line(printable(f"New backups in {storage.name!r} will {state}."))
        self._warn(storage)

    def _warn(self, storage: Storage) -> None:
        if warning := missing_key_warning(storage):
            self.print_notice(f"warning: {warning}")

    def _print_new_key(self) -> None:
        """Generate a key and print it in the format of `age-keygen`."""
        key = age.generate_key()
        self.print_notice(KEY_LOSS_WARNING)
        self.print_line(f"# public key: {age.public_key(key)}\n{key}")
