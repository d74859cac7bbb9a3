"""The options and the storage test that `add_storage` and `edit_storage` share."""

from __future__ import annotations

from argparse import BooleanOptionalAction
from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.base import SettingsCommand, add_setting
from jobs.admin.storages.detail import operation_results
from jobs.admin.storages.providers import OTHER, PROVIDERS
from jobs.catalog.download import probe_storage
from jobs.management.base import Refused
from jobs.management.secret_input import read_secret, read_text
from jobs.management.text import printable
from jobs.models import Storage

COMMON_SETTINGS = {"name", "directory", "prefix", "encrypt_to"}  # All others apply only to a bucket.


def add_storage_options(parser: CommandParser) -> None:
    add_setting(
        parser, "--directory", "directory", metavar="PATH", help="absolute path of a directory on all hosts"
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
    add_setting(s3, "--endpoint", "endpoint", metavar="URL", help="URL of the S3 API, without the bucket")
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
        s3, "--path-style", "path_style", action=BooleanOptionalAction, help="use path-style addressing"
    )
    add_setting(s3, "--max-parts", "max_parts", type=int, metavar="N", help="maximum parts per upload")
    add_setting(s3, "--ca-file", "ca_certificate", metavar="PATH", help="the endpoint's private CA (PEM)")


def storage_values(caller: SettingsCommand, given: Mapping[str, Any], provider: str | None) -> dict[str, Any]:
    """Return the settings for the given options, with files read and the provider's preset applied."""
    values = dict(given)
    if "directory" in given:
        s3_flags = [caller.flags[name] for name in given if name not in COMMON_SETTINGS]
        if s3_flags or provider:
            flag = "--provider" if provider else s3_flags[0]
            raise Refused(f"{flag} applies only to a bucket, so it cannot be used with --directory.")
        return values | {"type": "local"}
    if provider:
        values = _with_preset(values, provider)
    if provider or "bucket" in given:
        values["type"] = "s3"
    if "ca_certificate" in given:
        values["ca_certificate"] = read_text(given["ca_certificate"], "--ca-file")
    if "secret_access_key" in given:
        values["secret_access_key"] = read_secret_key(given["secret_access_key"])
    return values


def read_secret_key(path: str | None) -> str:
    return read_secret(path, "--secret-file", "secret access key")


def check_storage(caller: SettingsCommand, row: Storage, user: User) -> None:
    """Test a storage. Raise `Refused` if it is unusable, and warn about other operations that fail."""
    probe_storage(row, by=user)
    row.refresh_from_db()
    for result in operation_results(row, readable=True):
        problem = f"pgbr cannot {result.name} files in {row.name}: {result.error.rstrip('.')}."
        if result.is_blocking:
            raise Refused(f"{problem} Nothing was saved. Fix the cause, or pass --no-check to skip the test.")
        if not result.works:
            caller.print_notice(printable(f"warning: {problem} {result.remedy}"))


def _with_preset(given: dict[str, Any], key: str) -> dict[str, Any]:
    provider = PROVIDERS[key]
    endpoint, region = provider.complete(given.get("endpoint", ""), given.get("region", ""))
    if key == OTHER and not endpoint:  # A blank endpoint means Amazon S3.
        raise Refused(f"--endpoint: Give the server's URL, such as {provider.example_endpoint}.")
    if not region and "endpoint" not in given:
        raise Refused(f"--region: {provider.name} needs the bucket's region, such as {provider.region}.")
    preset = {"path_style": provider.path_style, "max_parts": provider.max_parts}
    return preset | given | {"endpoint": endpoint} | ({"region": region} if region else {})
