"""The interface through which the API, commands and configuration files read and change objects."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any, Generic, TypeVar

from django.contrib.auth.models import User
from django.db import models
from pydantic import BaseModel, ConfigDict

Row = TypeVar("Row", bound=models.Model)


class Settings(BaseModel):
    """The base class of an object's settings. Values are JSON types, and other objects are given by name.

    Every setting except `name` and those that identify the object has a default. None is used only as a
    default, because TOML cannot express it.
    """

    model_config = ConfigDict(extra="forbid", strict=True)


class Resource(ABC, Generic[Row]):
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

    @abstractmethod
    def visible(self, user: User) -> models.QuerySet[Row]:
        """Return the objects that the user may see, including read-only storages of the instance."""

    @abstractmethod
    def find(self, user: User, name: str) -> Row:
        """Return the visible object with this name, preferring the user's own."""

    @abstractmethod
    def read(self, row: Row) -> dict[str, Any]:
        """Return all settings in their normal form, with decrypted secrets ("" if unset)."""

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
