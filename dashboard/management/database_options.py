"""The options and the connection test that `add_database` and `edit_database` share."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management import ssh_options
from dashboard.management.arguments import read_url, to_url
from dashboard.management.base import Refused
from dashboard.management.resource_command import SettingsCommand, add_setting
from dashboard.management.secret_input import STDIN, read_secret, read_text
from dashboard.management.text import format_size, printable
from dashboard.resources.databases import DATABASES
from jobs.databases import registration
from jobs.models import Database
from pgbr.postgres.client.errors import InvalidConninfo, PgToolsError
from pgbr.postgres.dump.privileges import privileges_advice
from pgbr.util.ssh.address import parse_address
from pgbr.util.ssh.errors import InvalidSshSetting
from pgbr.util.ssh.keys import generate_private_key

TLS_FILES = {"ca_certificate": "--ca-file", "client_certificate": "--cert-file", "client_key": "--key-file"}


class DatabaseCommand(SettingsCommand):
    resource = DATABASES

    def add_connection_options(self, parser: CommandParser) -> None:
        group = parser.add_argument_group("connection")
        add_setting(
            group,
            "--url",
            "url",
            metavar="URL|-",
            help="postgresql://user:password@host:port/database, or - for stdin or a prompt. Arguments are "
            "visible to all users of this host",
        )
        add_setting(group, "--url-file", "url_file", metavar="PATH", help="file that contains the URL")
        self.offer(group, "sslmode")
        for setting, flag in TLS_FILES.items():
            self.offer(group, setting, flag, metavar="PATH")
        group.add_argument("--no-check", action="store_true", help="skip the connection test")
        tunnel = parser.add_argument_group("SSH tunnel")
        add_setting(tunnel, "--ssh", "ssh", metavar="USER@HOST[:PORT]", help=ssh_options.SSH_HELP)
        key = tunnel.add_mutually_exclusive_group()
        add_setting(key, "--ssh-key-file", "ssh_key", metavar="PATH", help=ssh_options.KEY_FILE_HELP)
        key.add_argument("--generate-ssh-key", action="store_true", help=ssh_options.GENERATE_HELP)
        add_setting(
            tunnel, "--ssh-host-key", "ssh_host_key", metavar="SHA256:...", help=ssh_options.HOST_KEY_HELP
        )

    def database_values(self, given: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
        """Return the settings for the given options, with the URL and the files read."""
        values = dict(given)
        for name in (*TLS_FILES, "ssh_key"):
            if name in given:
                values[name] = read_text(given[name], self.flags[name])
        if options["generate_ssh_key"]:
            values["ssh_key"] = generate_private_key()
        if not given.get("ssh", "given").strip():  # Probably an unset shell variable.
            raise Refused("--ssh: The server is empty. To remove the tunnel, pass --unset ssh.")
        if "url_file" in given:
            if "url" in given:
                raise Refused("Pass either --url or --url-file, not both.")
            self.flags["url"] = "--url-file"
        try:
            if "url_file" in given:
                values["url"] = to_url(self, read_text(values.pop("url_file"), "--url-file"))
            elif given.get("url") == STDIN and sys.stdin.isatty():
                values["url"] = to_url(self, read_secret(STDIN, "--url", "URL"))
            elif "url" in given:
                values["url"] = read_url(self, given["url"], "--url")
        except InvalidConninfo as error:
            raise Refused(f"{self.flags['url']}: {error}") from error
        if values.get("url") == "":  # Probably an unset shell variable.
            raise Refused(f"{self.flags['url']}: The URL is empty.")
        return values

    def complete_tunnel(self, stored_ssh: str, changes: dict[str, Any]) -> None:
        """Add a confirmed host key to `changes` if the SSH server is new or its host key was unset."""
        address = changes.get("ssh", stored_ssh)
        if not address:
            return
        if not stored_ssh and "ssh_key" not in changes:
            raise Refused("--ssh needs a key. Pass --ssh-key-file PATH or --generate-ssh-key.")
        try:
            is_same_server = parse_address(address).server == stored_ssh.rpartition("@")[2]
        except InvalidSshSetting as error:
            raise Refused(f"--ssh: {error}") from None
        if not changes.get("ssh_host_key", is_same_server):
            changes["ssh_host_key"] = ssh_options.confirm_host_key(self, address)

    def test_connection(self, row: Database, options: Mapping[str, Any]) -> dict[str, Any] | None:
        """Return the server's facts, or None if the test is skipped. Call this in a transaction."""
        if options["no_check"] or options["generate_ssh_key"]:  # The server lacks a new key.
            return None
        try:
            with ssh_options.suggest_key_line(self, row):
                return registration.check_connection(row)
        except PgToolsError as error:
            advice = "Nothing was saved. Fix the cause, or pass --no-check to skip the test."
            raise Refused(f"{str(error).rstrip('.')}. {advice}") from error


def format_facts(facts: Mapping[str, Any]) -> list[str]:
    """Return the result of a connection test as indented lines that are safe to print."""
    lines = _describe_facts(facts)
    if advice := facts.get("createdb_advice"):
        lines.append(f"  {advice}")
    return [line[: len(line) - len(line.lstrip())] + printable(line) for line in lines]


def _describe_facts(facts: Mapping[str, Any]) -> list[str]:
    role = "a replica" if facts["in_recovery"] else "a primary"
    lines = [f"  PostgreSQL {facts['version']}, {role}, {format_size(facts['size_bytes'])}"]
    if note := facts.get("version_note"):
        lines.append(f"  {note}")
    missing = facts.get("missing_privileges") or []
    if not missing:
        return [*lines, "  The role has all privileges needed for a full backup."]
    return [
        *lines,
        "  A full backup needs these missing privileges:",
        *(f"    {privilege}" for privilege in missing),
        f"  {privileges_advice(missing)}",
    ]
