"""Generates the tables of keys in docs/config-file.md from the `Settings` classes."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Literal, get_args, get_origin

from pydantic import BaseModel

from dashboard.config.entries import nested_model
from dashboard.config.references import ORDER
from dashboard.config.toml_text import format_value
from pgbr import paths
from pgbr.postgres.dump.options import BY_NAME

PAGE = paths.ROOT / "docs" / "config-file.md"
# Descriptions that the classes lack, or that differ in a file.
DESCRIPTIONS = {
    "databases.url": "The connection: a `postgresql://` URL, a JDBC or .NET string, or a psql command.",
    "storages.secret_access_key": "The secret access key.",
    "storages.extend_locks": "Keep [extending the object locks](storage-reference.md#extending-locks) of "
    "retained files. Read about the cost and the risks first.",
    "schedules.enabled": "Whether the schedule runs.",
    "schedules.options": f"A table of [dump options](backups.md#options): `{'`, `'.join(BY_NAME)}`.",
    "schedules.storages": "Backups are written to the first and copied to the others. Each is a name, or a "
    "table with `name` and its own `keep`. Default: the database's storage.",
    "channels.enabled": "Whether notifications are sent.",
    "channels.secret": "Signs a webhook's requests: `whsec_` followed by 24 to 64 random bytes in base64. "
    "Default: a random secret, which is not shown.",
}


def reference() -> str:
    parts = []
    for resource in ORDER:
        rows = "\n".join(_rows(resource.settings, resource.secrets, f"{resource.plural}."))
        parts.append(f"### {resource.plural}\n\n| Key | Default | Meaning |\n|---|---|---|\n{rows}")
    return "\n\n".join(parts)


def _rows(model: type[BaseModel], secrets: Collection[str], prefix: str) -> Iterator[str]:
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
            yield f"| `{key.partition('.')[2]}` | {default} | {' '.join(filter(None, words))} |"


def _choices(annotation: Any) -> list[str]:
    if get_origin(annotation) is Literal:
        return list(get_args(annotation))
    return [choice for each in get_args(annotation) for choice in _choices(each)]
