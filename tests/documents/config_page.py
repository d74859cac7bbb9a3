"""Generates the tables of keys in docs/config-file.md from the `Settings` classes."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Literal, NamedTuple, get_args, get_origin

from pydantic import BaseModel

from dashboard.config.entries import nested_model
from dashboard.config.references import ORDER
from dashboard.config.toml_text import format_value
from pgbr import paths
from pgbr.postgres.dump.options import BY_NAME
from tests.documents.cli_page import parser_of

PAGE = paths.ROOT / "docs" / "config-file.md"
# Descriptions that the classes lack, or that differ in a file.
DESCRIPTIONS = {
    "databases.url": "The connection: a `postgresql://` URL, a JDBC or .NET string, or a psql command.",
    "storages.secret_access_key": "The secret access key.",
    "databases.time_limit_minutes": "As `--time-limit`.",
    "databases.bandwidth_limit_mb": "As `--bandwidth-limit`.",
    "databases.discovery.enabled": "As `--discovery`.",
    "pitr.upload_seconds": "As `--upload-interval`.",
    "schedules.enabled": "Whether the schedule runs.",
    "schedules.options": f"A table of [dump options](backups.md#options): `{'`, `'.join(BY_NAME)}`.",
    "schedules.storages": "Backups are written to the first and copied to the others. Each is a name, or a "
    "table with `name` and its own `keep`. Default: the database's storage.",
    "channels.events": "As [`--event`](cli.md#channel-add).",
    "channels.enabled": "Whether notifications are sent.",
    "channels.secret": "Signs a webhook's requests: `whsec_` followed by 24 to 64 random bytes in base64. "
    "Default: a random secret, which is not shown.",
}
# For each table, a command and the keys that are its options under the same name. The page only lists them.
LIKE_OPTIONS = {
    "storages": (
        "storage add",
        "type directory endpoint region bucket prefix access_key_id instance_credentials storage_class "
        "kms_key_id extend_locks path_style max_parts ssh ssh_host_key account container",
    ),
    "databases": (
        "database edit",
        "sslmode storage protected target_only concurrency_limit discovery.include discovery.exclude "
        "discovery.schedule ssh_host_key accept",
    ),
    "schedules": (
        "schedule add",
        "database cron timezone skip_missed skip_overlap rerun_failed give_way keep.last keep.days "
        "keep.hourly keep.daily keep.weekly keep.monthly keep.yearly keep_tested keep_failed drill_every "
        "drill_days refresh refresh_sql refresh_strict accept encrypt_to",
    ),
    "pitr": (
        "pitr enable",
        "storage second_storage keep_days base_backup_cron incremental_cron drill_cron timezone "
        "allow_unlimited_wal max_retained_wal accept",
    ),
}


class Row(NamedTuple):
    key: str
    default: str
    meaning: str


def reference() -> str:
    parts = []
    for resource in ORDER:
        rows = {row.key: row for row in _rows(resource.settings, resource.secrets, f"{resource.plural}.")}
        parts.append(f"### {resource.plural}")
        if resource.plural in LIKE_OPTIONS:
            command, keys = LIKE_OPTIONS[resource.plural]
            parts.append(_like_options(command, [rows.pop(key) for key in keys.split()]))
        lines = [f"| `{row.key}` | {row.default} | {row.meaning} |" for row in rows.values()]
        parts.append("\n".join(["| Key | Default | Meaning |", "|---|---|---|", *lines]))
    return "\n\n".join(parts)


def _like_options(command: str, rows: list[Row]) -> str:
    """Return a sentence that lists keys with their defaults, and links to the command that explains them."""
    options = parser_of(command)._option_string_actions
    names = []
    for row in rows:
        flag = "--" + row.key.replace("_", "-").replace(".", "-")
        assert flag in options, f"`{command}` has no {flag}"
        names.append(f"`{row.key}` ({row.default})" if row.default else f"`{row.key}`")
    link = f"[`{command}`](cli.md#{command.replace(' ', '-')})"
    return f"These keys match the options of {link}: {', '.join(names)}."


def _rows(model: type[BaseModel], secrets: Collection[str], prefix: str) -> Iterator[Row]:
    for name, info in model.model_fields.items():
        key, inner = prefix + name, nested_model(info.annotation)
        if inner is not None and inner is info.annotation:
            yield from _rows(inner, (), f"{key}.")
        elif name != "name":
            default = "" if info.default in (None, "", [], {}) else None
            if info.is_required() or key == "databases.url":
                default = "required"
            elif default is None:
                default = "" if isinstance(info.default, list) else f"`{format_value(info.default)}`"
            choices = ", ".join(f"`{each}`" for each in _choices(info.annotation) if each)
            words = (
                "**Secret.**" if name in secrets else "",
                DESCRIPTIONS.get(key, (info.description or "").replace("*", r"\*")),
                f"Values: {choices}." if choices else "",
            )
            assert any(words), key
            yield Row(key.partition(".")[2], default, " ".join(filter(None, words)))


def _choices(annotation: Any) -> list[str]:
    if get_origin(annotation) is Literal:
        return list(get_args(annotation))
    return [choice for each in get_args(annotation) for choice in _choices(each)]
