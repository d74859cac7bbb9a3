"""The options and the output that `add_channel` and `edit_channel` share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.base import Refused
from dashboard.management.resource_command import SettingsCommand, add_setting
from dashboard.management.secret_input import STDIN, read_secret
from dashboard.management.text import printable
from dashboard.resources.channels import CHANNELS
from jobs.models import NotificationTarget
from pgbr.util.http import RequestFailed


class ChannelCommand(SettingsCommand):
    resource = CHANNELS

    def add_channel_options(self, parser: CommandParser) -> None:
        self.offer(parser, "type", help="the type of channel")  # `add_channel` infers it from the address.
        add_setting(
            parser,
            "--address",
            "address",
            metavar="ADDRESS|-",
            help="email address, webhook URL or Apprise URL, or - for stdin or a prompt",
        )
        add_setting(
            parser, "--address-file", "address_file", metavar="PATH", help="file that contains the address"
        )
        add_setting(
            parser,
            "--secret-file",
            "secret",
            metavar="PATH|-",
            help="file that contains a webhook's signing secret (default: generate one and print it once)",
        )
        self.offer(parser, "events", "--event")
        self.offer(parser, "databases", "--database", metavar="NAME")
        self.offer(parser, "schedules", "--schedule", metavar="NAME")
        parser.add_argument(
            "--test",
            action="store_true",
            help="send a test message after saving, and exit with 1 if it fails",
        )

    def channel_values(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return the settings for the given options, with the address and the secret read."""
        values = dict(given)
        if "address_file" in given:
            if "address" in given:
                raise Refused("Pass either --address or --address-file, not both.")
            self.flags["address"] = "--address-file"
            values["address"] = read_secret(values.pop("address_file"), "--address-file", "address")
        elif given.get("address") == STDIN:
            values["address"] = read_secret(STDIN, "--address", "address")
        elif "://" in given.get("address", ""):
            self.print_notice(
                "The URL in --address is visible to all users of this host. If it contains a secret, use "
                "`--address -` to read it from stdin."
            )
        elif "address" in given and not given["address"].strip():
            raise Refused("--address: The address is empty.")
        if "secret" in given:
            values["secret"] = read_secret(given["secret"], "--secret-file", "webhook secret")
        return values

    def as_dict(self, row: NotificationTarget) -> dict[str, Any]:
        return CHANNELS.describe(row) | {"generated_secret": CHANNELS.generated_secret(row) or None}

    def finish(self, row: NotificationTarget, verb: str, user: User, options: Mapping[str, Any]) -> None:
        """Report a saved channel, and send the test message if one was requested."""
        self.report(row, f"{verb} the channel {row.name}.", options)
        if (secret := CHANNELS.generated_secret(row)) and not options["json"]:
            self.print_line(f"  signing secret (shown only once): {secret}")
        if options["test"]:
            self.send_test(row, user, options)

    def send_test(self, row: NotificationTarget, user: User, options: Mapping[str, Any]) -> None:
        try:
            CHANNELS.test(row, by=user)
        except RequestFailed as error:
            self.print_notice(printable(f"The test message to {row.name} was not delivered: {error}"))
            raise SystemExit(1) from None
        if not options["json"]:
            self.print_line(printable(f"Sent a test message to {row.name}."))
