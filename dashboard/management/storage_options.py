"""The options and the storage test that `add_storage` and `edit_storage` share."""

from __future__ import annotations

from argparse import BooleanOptionalAction
from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.base import Refused
from dashboard.management.resource_command import SettingsCommand, add_setting
from dashboard.management.secret_input import read_secret, read_text
from dashboard.management.ssh_options import print_generated_key
from dashboard.management.text import printable
from jobs.catalog.download import probe_storage
from jobs.catalog.storage_checks import LOCK, operation_results
from jobs.catalog.storage_types.base import StorageType
from jobs.catalog.storage_types.registry import TYPES, type_of, types_with
from jobs.catalog.storage_types.s3 import EXTEND_LOCKS_WARNING
from jobs.catalog.storage_types.sftp import public_key_line
from jobs.catalog.storage_warnings import last_test_warnings
from jobs.models import Storage
from pgbr.storage.s3.providers import OTHER, PROVIDERS
from pgbr.util.ssh.keys import generate_private_key

SECRET_NOUNS = {"secret_access_key": "secret access key", "ssh_password": "password"}


def add_storage_options(parser: CommandParser) -> None:
    add_setting(parser, "--type", "type", choices=list(TYPES), help="by default, the other options imply it")
    add_setting(
        parser,
        "--directory",
        "directory",
        metavar="PATH",
        help="absolute path of a directory on all hosts, or a directory on the SFTP server",
    )
    add_setting(parser, "--prefix", "prefix", metavar="PATH", help="store files under this path")
    add_setting(
        parser,
        "--encrypt-to",
        "encrypt_to",
        action="append",
        metavar="KEY",
        help="encrypt new backups to this public age key (age1…); repeat for more recipients",
    )
    parser.add_argument("--no-check", action="store_true", help="skip the storage test")
    s3 = parser.add_argument_group("S3-compatible bucket")
    s3.add_argument("--provider", choices=list(PROVIDERS), help="fill in this provider's settings")
    add_setting(
        s3, "--endpoint", "endpoint", metavar="URL", help="URL of the API, without bucket or container"
    )
    add_setting(s3, "--region", "region", metavar="REGION", help="the bucket's region")
    add_setting(s3, "--bucket", "bucket", metavar="BUCKET", help="the bucket's name")
    add_setting(s3, "--access-key-id", "access_key_id", metavar="ID", help="the access key ID")
    add_setting(
        s3,
        "--secret-file",
        "secret_access_key",
        metavar="PATH|-",
        help="file that contains the secret access key, or - for stdin or a prompt",
    )
    add_setting(
        s3,
        "--instance-credentials",
        "instance_credentials",
        action=BooleanOptionalAction,
        help="use this host's AWS credentials instead of an access key (pgbr superusers only)",
    )
    add_setting(s3, "--storage-class", "storage_class", metavar="CLASS", help="such as STANDARD_IA")
    add_setting(s3, "--kms-key-id", "kms_key_id", metavar="KEY", help="encrypt new files with SSE-KMS")
    add_setting(
        s3,
        "--extend-locks",
        "extend_locks",
        action=BooleanOptionalAction,
        help="keep extending the object locks of retained files; this costs money",
    )
    add_setting(
        s3, "--path-style", "path_style", action=BooleanOptionalAction, help="use path-style addressing"
    )
    add_setting(s3, "--max-parts", "max_parts", type=int, metavar="N", help="maximum parts per upload")
    add_setting(s3, "--ca-file", "ca_certificate", metavar="PATH", help="the endpoint's private CA (PEM)")
    sftp = parser.add_argument_group("SFTP server (with --directory)")
    add_setting(sftp, "--ssh", "ssh", metavar="USER@HOST[:PORT]", help="the account and the server")
    add_setting(sftp, "--ssh-host-key", "ssh_host_key", metavar="SHA256:...", help="the server's fingerprint")
    login = sftp.add_mutually_exclusive_group()
    add_setting(login, "--ssh-key-file", "ssh_key", metavar="PATH|-", help="file that contains a private key")
    login.add_argument(
        "--generate-ssh-key", action="store_true", help="generate a key and print its public half"
    )
    add_setting(
        login,
        "--ssh-password-file",
        "ssh_password",
        metavar="PATH|-",
        help="file that contains the password, or - for stdin or a prompt",
    )
    azure = parser.add_argument_group("Azure Blob Storage (also takes --endpoint and --ca-file)")
    add_setting(azure, "--account", "account", metavar="NAME", help="the storage account")
    add_setting(azure, "--container", "container", metavar="NAME", help="the container")
    add_setting(
        azure,
        "--azure-secret-file",
        "azure_secret",
        metavar="PATH|-",
        help="file that contains an account key, SAS token, SAS URL or connection string",
    )


def selected_type(given: Mapping[str, Any], provider: str | None, row: Storage) -> StorageType:
    """Return the type that the options select, otherwise that of the new or edited row."""
    if "type" in given:
        return TYPES[given["type"]]
    names = {*given, *(["bucket"] if provider else [])}
    implied = [each for each in TYPES.values() if names.intersection(each.selected_by)]
    selectors = {name for each in implied for name in names.intersection(each.selected_by)}
    return type_of(row) if selectors <= type_of(row).settings.keys() else implied[-1]


def storage_values(
    caller: SettingsCommand, given: Mapping[str, Any], options: Mapping[str, Any], kind: StorageType
) -> dict[str, Any]:
    """Return the settings of a storage of type `kind`, with files read and the provider's preset applied."""
    values, provider = dict(given), options["provider"]
    if options["generate_ssh_key"]:
        values["ssh_key"] = generate_private_key()
    flags = caller.flags | ({"ssh_key": "--generate-ssh-key"} if options["generate_ssh_key"] else {})
    used = ({"bucket": "--provider"} if provider else {}) | {name: flags[name] for name in values}
    for name, flag in used.items():
        if name not in (*kind.settings, "type", "encrypt_to"):
            types = " or ".join(each.noun for each in types_with(name))
            other = "--directory" if given.keys() & kind.selected_by == {"directory"} else kind.noun
            raise Refused(f"{flag} applies only to {types}, so it cannot be used with {other}.")
    if given.get("extend_locks"):
        caller.print_notice(f"warning: {EXTEND_LOCKS_WARNING}")
    if provider:
        values = _with_preset(values, provider)
    if given.get("access_key_id"):
        values.setdefault("instance_credentials", False)
    for name in ("ca_certificate", "ssh_key"):
        if name in given:
            values[name] = read_text(given[name], flags[name])
    for name in (given.keys() & kind.secrets) - {"ssh_key"}:
        values[name] = read_secret_setting(caller, name, given[name])
    return values


def read_secret_setting(caller: SettingsCommand, name: str, path: str | None) -> str:
    return read_secret(path, caller.flags[name], SECRET_NOUNS.get(name, "secret"))


def print_public_key(caller: SettingsCommand, row: Storage, options: Mapping[str, Any]) -> None:
    """Show the public half of a key that the command generated. The JSON output already contains it."""
    if options["generate_ssh_key"] and not options["json"]:
        print_generated_key(caller, row.ssh, public_key_line(row))


def check_storage(caller: SettingsCommand, row: Storage, user: User, *, needs_locks: bool) -> None:
    """Test a storage. Raise `Refused` if it is unusable, and warn about its other problems.

    With `needs_locks`, a storage whose locks cannot be extended is refused too.
    """
    probe_storage(row, by=user)
    row.refresh_from_db()
    for result in operation_results(row, readable=True):
        problem = f"pgbr cannot {result.name} files in {row.name}: {result.error.rstrip('.')}."
        if result.is_blocking or (needs_locks and result.name == LOCK and not result.works):
            raise Refused(f"{problem} Nothing was saved. Fix the cause, or pass --no-check to skip the test.")
        if not result.works:
            caller.print_notice(printable(f"warning: {problem} {result.remedy}"))
    for warning in last_test_warnings(row):
        caller.print_notice(f"warning: {warning}")


def _with_preset(given: dict[str, Any], key: str) -> dict[str, Any]:
    provider = PROVIDERS[key]
    endpoint, region = provider.complete(given.get("endpoint", ""), given.get("region", ""))
    if key == OTHER and not endpoint:  # A blank endpoint means Amazon S3.
        raise Refused(f"--endpoint: Give the server's URL, such as {provider.example_endpoint}.")
    if not region and "endpoint" not in given:
        raise Refused(f"--region: {provider.name} needs the bucket's region, such as {provider.region}.")
    preset = {"path_style": provider.path_style, "max_parts": provider.max_parts}
    return preset | given | {"endpoint": endpoint} | ({"region": region} if region else {})
