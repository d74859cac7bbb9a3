"""The interface through which the API, commands and configuration files read and change objects."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from difflib import get_close_matches
from functools import cache
from typing import Annotated, Any, Literal, cast

from django.contrib.auth.models import User
from django.db import IntegrityError, models
from psycopg.errors import UniqueViolation
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from jobs.errors import Conflict, InvalidValue, NotFound
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.util.declared import Setting
from pgbr.util.text import UNSTORABLE

SETTING_NAME = re.compile(r"[\w-]{1,40}", re.ASCII)  # Any other unknown key may be a misplaced secret.
MAX_DEPTH = 8
# By pydantic's error type. Its own messages for these name Python types.
MESSAGES = {
    "missing": "This setting is required.",
    "string_type": "The value must be a string.",
    "int_type": "The value must be a whole number.",
    "float_type": "The value must be a number.",
    "bool_type": "The value must be true or false.",
    "list_type": "The value must be a list.",
    "dict_type": "The value must be a table (a JSON object).",
    "model_type": "The value must be a table (a JSON object).",
}


class Settings(BaseModel):
    """The base class of an object's settings. Values are JSON types, and other objects are given by name.

    Every setting except `name` and those that identify the object has a default. None is used only as a
    default, because TOML cannot express it.
    """

    model_config = ConfigDict(extra="forbid", strict=True)


# It confirms one change, and is not stored.
AcceptUnencrypted = Annotated[
    list[Literal["unencrypted"]],
    Field(description="The risk `unencrypted` accepts a storage that ends the backups' encryption."),
]


def fields_of(declared: Mapping[str, Setting]) -> dict[str, Any]:
    """Return a dataclass's declared settings as arguments of `create_model`, under their public names."""
    found = {}
    for name, setting in declared.items():
        low, high = setting.limits or (None, None)
        value_type: Any = Annotated[setting.value_type, Field(ge=low, le=high)]
        default: Any = [] if setting.default == () else setting.default
        field = Field(default, title=setting.label, description=setting.help)
        found[setting.key or name] = (value_type | None if setting.nullable else value_type, field)
    return found


def declaration(model: type[BaseModel], setting: str) -> dict[str, Any]:
    """Return the JSON schema of a setting such as `keep.daily`: its type, default, limits, label and help."""
    table, _, key = setting.partition(".")
    if key:
        return declaration(cast(type[BaseModel], model.model_fields[table].annotation), key)
    schema = _properties(model)[setting]
    first_type, *_ = schema.get("anyOf", [{}])  # The others are None, or another way to write the value.
    return cast(dict[str, Any], first_type | schema)


@cache
def _properties(model: type[BaseModel]) -> Any:
    return model.model_json_schema()["properties"]


class Resource[Row: models.Model](ABC):
    """One kind of configurable object.

    Changes check the user's role, validate like the dashboard and are recorded in Activity. They use no
    network, so that several can share a transaction. They raise `InvalidValue`, `Conflict`, `NotFound` or
    `Forbidden`, whose messages contain no secrets.
    """

    kind: str  # such as "database"
    plural: str  # the name in URLs and configuration files
    settings: type[Settings]
    secrets: frozenset[str]  # top-level string settings that are write-only
    details: type[BaseModel]  # the schema of `describe`
    # The settings that keep their stored values if a file omits them, so that no restart weakens anything.
    kept_if_omitted: frozenset[str] = frozenset()

    @abstractmethod
    def visible(self, user: User) -> models.QuerySet[Row]:
        """Return the objects that the user may see, including read-only storages of the instance."""

    @abstractmethod
    def find(self, user: User, name: str) -> Row:
        """Return the visible object with this name, preferring the user's own."""

    @abstractmethod
    def read(self, row: Row) -> dict[str, Any]:
        """Return all settings in their normal form, with decrypted secrets ("" if unset).

        Raise `Conflict` if a secret cannot be decrypted.
        """

    @abstractmethod
    def describe(self, row: Row) -> dict[str, Any]:
        """Return the object as JSON: its id, `managed_by`, its settings without secrets, and its status."""

    @abstractmethod
    def create(self, values: Mapping[str, Any], *, by: User) -> Row:
        """Create an object that `by` owns. Omitted settings get their defaults."""

    @abstractmethod
    def update(self, row: Row, changes: Mapping[str, Any], *, by: User) -> Row:
        """Change the given top-level settings, and return the current row.

        If their normal form equals the stored one, nothing is written or recorded.
        """

    @abstractmethod
    def delete(self, row: Row, *, by: User) -> None:
        """Delete the object, but never a backup."""

    def avoids_encryption(self, row: Row) -> bool:  # noqa: ARG002
        """Return whether creating this object again would be refused unless it accepts `unencrypted`."""
        return False


def parse_settings[Model: BaseModel](model: type[Model], values: Mapping[str, Any]) -> Model:
    """Check the names, types and ranges of settings. Raise `InvalidValue`, which never quotes a value."""
    _require_storable(values, ())
    try:
        return model.model_validate(dict(values))
    except ValidationError as error:
        problems = error.errors(include_url=False)
    # A misspelled setting is also reported as missing, and the misspelling is the cause.
    problem = next((each for each in problems if each["type"] == "extra_forbidden"), problems[0])
    path = problem["loc"]
    if problem["type"] == "extra_forbidden":
        similar = get_close_matches(str(path[-1])[:100], model.model_fields, 1) if len(path) == 1 else []
        message = "This setting does not exist." + (f" Did you mean `{similar[0]}`?" if similar else "")
    else:
        text = re.sub(r"^(Input|String|List) should", "The value must", problem["msg"])
        message = MESSAGES.get(problem["type"]) or f"{text.removeprefix('Value error, ').rstrip('.')}."
        if problem["type"] in ("int_type", "float_type", "bool_type") and isinstance(problem["input"], str):
            message += " Write it without quotes."
    raise InvalidValue(_dotted(path), message)


def given_settings(model: type[Settings], values: Mapping[str, Any]) -> dict[str, Any]:
    """Check settings like `parse_settings`, and return only the top-level ones that were given."""
    return parse_settings(model, values).model_dump(include=set(values))


@contextmanager
def name_must_be_free(kind: str) -> Iterator[None]:
    """Raise `Conflict` if a concurrent request took the name after it was validated."""
    try:
        yield
    except IntegrityError as error:
        if not isinstance(error.__cause__, UniqueViolation):
            raise
        raise Conflict(f"Another request just added a {kind} with this name. Choose another name.") from None


def storable_name(kind: str, name: str) -> str:
    """Return a name to look up. Raise `NotFound` if no object can have it."""
    if len(name) > 100 or UNSTORABLE.search(name):
        raise NotFound(f"There is no {kind} with this name.")
    return name


@contextmanager
def secrets_must_decrypt() -> Iterator[None]:
    """Raise `Conflict` if a stored secret that the block needs cannot be decrypted."""
    try:
        yield
    except CannotDecrypt as error:
        raise Conflict(str(error)) from None


def current_row[Row: models.Model](rows: models.QuerySet[Row], row: Any) -> Row:
    """Return a database or storage as `rows` has it now. Raise `NotFound` if it is not among them."""
    found = rows.filter(pk=row.pk).first()
    if found is None:
        raise NotFound(f"There is no {row._meta.model_name} named {row.name!r}.")
    return found


def _require_storable(value: Any, path: tuple[int | str, ...]) -> None:
    if len(path) > MAX_DEPTH:
        raise InvalidValue(_dotted(path[:1]), "The value is nested too deeply.")
    if isinstance(value, str) and UNSTORABLE.search(value):
        raise InvalidValue(_dotted(path), "The text contains a NUL character or is not valid Unicode.")
    if isinstance(value, Mapping):
        for key, item in value.items():
            _require_storable(key, (*path, key))
            _require_storable(item, (*path, key))
    elif isinstance(value, list):
        for index, item in enumerate(value):
            _require_storable(item, (*path, index))


def _dotted(path: tuple[int | str, ...]) -> str:
    """Return a setting's public name. An item of a list is reported as the list."""
    names = (part for part in path if isinstance(part, str))
    return ".".join(name if SETTING_NAME.fullmatch(name) else "?" for name in names)
