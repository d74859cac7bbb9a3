"""The objects that a configuration file defines, checked as far as that needs no database."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, get_args

from pydantic import BaseModel

from dashboard.config.document import REFERENCE, Document, KeyPath, Problem, unknown_key_message
from dashboard.config.references import ORDER, Key
from dashboard.resources.base import Resource, parse_settings
from dashboard.resources.field_names import as_fields
from jobs.connections.metadata_database import PLACEHOLDER_URL
from jobs.errors import InvalidValue
from jobs.restore.refresh.script import read_script
from pgbr.postgres.dump.options import BY_NAME as DUMP_OPTIONS
from pgbr.util.references import render

MAX_UNKNOWN_KEYS = 20  # Per table. Finding a suggestion for each of thousands would be slow.
# The URLs that are no secret: those of a database imported from a storage, and of the metadata database.
PUBLIC_URLS = ("", PLACEHOLDER_URL)
KEEP_STORED = "To keep the stored value, remove this line."
# Advice for an unreadable secret, if omitting it keeps the stored one.
OMISSION_HINTS = {
    "client_key": KEEP_STORED,
    "ssh_key": KEEP_STORED,
    "secret_access_key": KEEP_STORED,
    "ssh_password": KEEP_STORED,
    "azure_secret": KEEP_STORED,
    "secret": f"{KEEP_STORED} A new webhook then gets a generated secret.",
}


@dataclass(frozen=True)
class Entry:
    """One object in a file. `values` has its settings, with secrets read and defaults filled in.

    It lacks the omitted settings that are in `Resource.kept_if_omitted`.
    """

    resource: Resource[Any]
    name: str
    values: dict[str, Any] = field(repr=False)

    @property
    def key(self) -> Key:
        return self.resource.plural, self.name


@dataclass
class Contents:
    """A file's valid objects in the order of applying them, its errors, and the objects that have some."""

    entries: list[Entry] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    invalid: set[Key] = field(default_factory=set)


def read_entries(document: Document) -> Contents:
    found = Contents()
    sections = [resource.plural for resource in ORDER]
    for section in [name for name in document.tables if name not in sections][:MAX_UNKNOWN_KEYS]:
        found.problems.append(document.problem((section,), unknown_key_message(section, sections)))
    for resource in ORDER:
        tables = document.tables.get(resource.plural, {})
        layout = f"Give each {resource.kind} a table with its name, such as [{resource.plural}.NAME]."
        if not isinstance(tables, dict):
            found.problems.append(document.problem((resource.plural,), layout))
            continue
        for name, table in tables.items():
            if isinstance(table, dict):
                values, problems = _read_settings(document, resource, name, table)
            else:
                values, problems = {}, [document.problem((resource.plural, name), layout)]
            found.problems += problems
            if problems:
                found.invalid.add((resource.plural, name))
            else:
                found.entries.append(Entry(resource, name, values))
    return found


def locate_error(document: Document, key: Key, error: Exception) -> Problem:
    """Return a service's error about an object as an error in the file."""
    setting = error.field if isinstance(error, InvalidValue) else ""
    parts = [int(part) if part.isdecimal() else part for part in setting.split(".") if part]
    return document.problem(key if setting == "name" else (*key, *parts), render(str(error), as_fields))


def nested_model(annotation: Any) -> type[BaseModel] | None:
    """Return the model that describes a setting's table, or the tables in its list."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return annotation
    return next(filter(None, map(nested_model, get_args(annotation))), None)


def _read_settings(
    document: Document, resource: Resource[Any], name: str, table: Mapping[str, Any]
) -> tuple[dict[str, Any], list[Problem]]:
    key = (resource.plural, name)
    errors = dict(_unknown_keys(resource.settings, table, ()))
    errors.update(_unknown_options(resource, table))
    if "name" in table:
        errors["name",] = "Remove this key. The table's header gives the name."
    values = _resolve_references(document, resource, table, errors)
    has_unknown_key = not table.keys() <= resource.settings.model_fields.keys()
    if "url" in resource.secrets and "url" not in table and not has_unknown_key:
        errors["url",] = f"This setting is required. Write {REFERENCE}."
    problems = [document.problem((*key, *path), message) for path, message in errors.items()]
    # Validation stops at the first error, so repeat it without each setting that has one.
    rejected = {path[0] for path in errors} - {"name"}
    while True:
        rest = {setting: value for setting, value in values.items() if setting not in rejected}
        rest["name"] = name
        try:
            parsed = parse_settings(resource.settings, rest)
            return parsed.model_dump(mode="json", exclude=set(resource.kept_if_omitted)) | rest, problems
        except InvalidValue as error:
            setting = error.field.partition(".")[0]
            if setting in rest or not (setting in rejected or has_unknown_key):
                problems.append(locate_error(document, key, error))
            if setting not in rest or setting == "name":
                return {}, problems or [locate_error(document, key, error)]
            rejected.add(setting)


def _resolve_references(
    document: Document, resource: Resource[Any], table: Mapping[str, Any], errors: dict[KeyPath, str]
) -> dict[str, Any]:
    """Return a table's values with its secrets and its SQL file read. Record any failures in `errors`."""
    values = dict(table)
    for secret in sorted(resource.secrets & table.keys()):
        try:
            if table[secret] not in PUBLIC_URLS:
                values[secret] = document.read_secret(table[secret])
        except ValueError as error:
            hint = OMISSION_HINTS.get(secret, "") if isinstance(table[secret], dict) else ""
            errors[secret,] = f"{error} {hint}".rstrip()
    match table.get("refresh_sql"):
        case {"file": str(path), **others} if not others:
            try:
                values["refresh_sql"] = read_script(document.directory / path)
            except ValueError as error:
                errors["refresh_sql",] = str(error)
    for setting, value in values.items():
        if setting not in resource.secrets and isinstance(value, dict) and set(value) in ({"env"}, {"file"}):
            secrets = ", ".join(sorted(resource.secrets)) or "this table has none"
            errors.setdefault((setting,), f"Write the value itself. Only secrets are references: {secrets}.")
            errors.pop((setting, *value), None)
    return values


def _unknown_options(resource: Resource[Any], table: Mapping[str, Any]) -> Iterator[tuple[KeyPath, str]]:
    options = table.get("options")
    if not isinstance(options, dict) or "options" not in resource.settings.model_fields:
        return
    unknown = [option for option in options if option not in DUMP_OPTIONS]
    for option in unknown[:MAX_UNKNOWN_KEYS]:
        yield ("options", option), unknown_key_message(option, DUMP_OPTIONS)


def _unknown_keys(model: type[BaseModel], value: object, path: KeyPath) -> Iterator[tuple[KeyPath, str]]:
    if isinstance(value, list):
        for index, item in enumerate(value):
            if isinstance(item, dict):
                yield from _unknown_keys(model, item, (*path, index))
    elif isinstance(value, dict):
        fields = model.model_fields
        known = [name for name in fields if path or name != "name"]
        for name in [name for name in value if name not in fields][:MAX_UNKNOWN_KEYS]:
            yield (*path, name), unknown_key_message(name, known)
        for name, info in fields.items():
            if inner := nested_model(info.annotation):
                yield from _unknown_keys(inner, value.get(name), (*path, name))
