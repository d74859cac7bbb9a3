"""The `add_database` command, which tests a connection and registers the database."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from getpass import getpass
from typing import Any

from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management import ssh_options
from dashboard.management.arguments import read_file, read_url, to_url
from dashboard.management.base import Refused, UserCommand
from dashboard.management.secret_input import MAX_BYTES, STDIN, read_text
from dashboard.management.text import format_size, printable
from jobs.access.roles import Role, require_role
from jobs.databases import registration
from jobs.databases.conninfo import conninfo_for, tunnel_key_line
from jobs.models import Database
from jobs.models.database import SslMode
from pgbr.postgres.dump.privileges import privileges_advice
from pgbr.util.ssh.errors import InvalidSshSetting
from pgbr.util.ssh.keys import generate_private_key, normalize_private_key

TLS_FILE_OPTIONS = {
    "ca_file": ("ca_certificate", "CA certificate (PEM)"),
    "cert_file": ("client_certificate", "client certificate (PEM)"),
    "key_file": ("client_key", "client key (PEM)"),
}


class Command(UserCommand):
    help = "Test the connection to a database and add it to pgbr."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="the database's name in pgbr")
        parser.add_argument(
            "--url",
            metavar="URL|-",
            help="postgresql://user:password@host:port/database, or - for stdin (default: prompt). "
            "Arguments are visible to all users of this host",
        )
        parser.add_argument(
            "--sslmode", default="", help="TLS mode", choices=[mode for mode in SslMode.values if mode]
        )
        for option, (_, help_text) in TLS_FILE_OPTIONS.items():
            parser.add_argument(f"--{option.replace('_', '-')}", metavar="PATH", help=help_text)
        parser.add_argument("--ssh", metavar="USER@HOST[:PORT]", help=ssh_options.SSH_HELP)
        key = parser.add_mutually_exclusive_group()
        key.add_argument("--ssh-key-file", metavar="PATH", help=ssh_options.KEY_FILE_HELP)
        key.add_argument("--generate-ssh-key", action="store_true", help=ssh_options.GENERATE_HELP)
        parser.add_argument("--ssh-host-key", metavar="SHA256:...", help=ssh_options.HOST_KEY_HELP)
        parser.add_argument("--no-check", action="store_true", help="skip the connection test")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        tls = {
            field: read_file(options[option], MAX_BYTES)
            for option, (field, _) in TLS_FILE_OPTIONS.items()
            if options[option]
        }
        if options["sslmode"]:
            tls["sslmode"] = options["sslmode"]
        ssh_key = _ssh_key(options)
        url = self._url(options["url"])
        if ssh_key:
            require_role(user, Role.ADMIN)  # Refuse before contacting the server.
            host_key = options["ssh_host_key"] or ssh_options.confirm_host_key(self, options["ssh"])
            tls |= {"ssh": options["ssh"], "ssh_key": ssh_key, "ssh_host_key": host_key}
        untested = options["no_check"] or options["generate_ssh_key"]  # The server lacks a new key.
        # Roll back the registration if the connection test fails.
        with transaction.atomic():
            database = registration.register(user, options["name"], url, by=user, **tls)
            with ssh_options.suggest_key_line(self, database):
                facts = None if untested else registration.check_connection(database)
        self._report(database, facts, as_json=options["json"])
        if options["generate_ssh_key"] and not options["json"]:
            ssh_options.print_generated_key(self, database.ssh, tunnel_key_line(database))

    def _url(self, value: str | None) -> str:
        if value:
            return read_url(self, value, "--url")
        if sys.stdin.isatty():
            return to_url(self, getpass("URL (not shown): "))
        raise Refused("No URL was given. Pass `--url -` and write the URL to stdin.")

    def _report(self, database: Database, facts: Mapping[str, Any] | None, *, as_json: bool) -> None:
        if as_json:
            tunnel = {"authorized_keys_line": tunnel_key_line(database)} if database.ssh else {}
            self.print_json({"id": str(database.id), "name": database.name, "facts": facts, **tunnel})
            return
        via = f" via {database.ssh}" if database.ssh else ""
        self.print_line(printable(f"{database.name}: {conninfo_for(database).masked()}{via}"))
        self.print_lines(format_facts(facts) if facts else ["  The connection was not tested."])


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


def _ssh_key(options: Mapping[str, Any]) -> str:
    """Return the tunnel's private key, or "" if there is no tunnel. Raise `Refused`."""
    path = options["ssh_key_file"]
    if options["ssh"] is None:
        if path is not None or options["ssh_host_key"] is not None or options["generate_ssh_key"]:
            raise Refused("An SSH key or host key needs an SSH server. Pass --ssh USER@HOST[:PORT].")
        return ""
    if options["generate_ssh_key"]:
        return generate_private_key()
    if path is None:
        raise Refused("--ssh needs a key. Pass --ssh-key-file PATH or --generate-ssh-key.")
    if path == STDIN == options["url"]:
        raise Refused("Only one of --url and --ssh-key-file can read stdin. Use a file for the key.")
    try:
        return normalize_private_key(read_text(path, "--ssh-key-file"))
    except InvalidSshSetting as error:
        raise Refused(f"--ssh-key-file: {error}") from None
