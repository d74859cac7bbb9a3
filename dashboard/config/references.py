"""The kinds of object in a configuration file, and how they refer to each other."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.db.models import QuerySet

from dashboard.resources.base import Resource
from dashboard.resources.channels import CHANNELS
from dashboard.resources.databases import DATABASES
from dashboard.resources.pitr import PITR
from dashboard.resources.schedules import SCHEDULES
from dashboard.resources.storages import STORAGES
from dashboard.resources.teams import TEAMS

Key = tuple[str, str]  # An object's section and name, such as ("databases", "shop").

# Each kind refers only to those before it, except that a database can name a template schedule.
ORDER: tuple[Resource[Any], ...] = (STORAGES, DATABASES, SCHEDULES, CHANNELS, PITR, TEAMS)


def own_rows(section: str, user: User) -> QuerySet[Any]:
    """Return the objects of one kind that the user owns. A superuser can see others, but a file cannot."""
    resource = next(each for each in ORDER if each.plural == section)
    if resource is TEAMS:  # They belong to the instance.
        return resource.visible(user) if user.is_superuser else resource.visible(user).none()
    rows = resource.visible(user).filter(user_id=user.pk)
    if resource is PITR:  # A file cannot name another user's database.
        return rows.filter(database__user_id=user.pk)
    return rows.filter(wiped_at=None) if resource is STORAGES else rows


def references(key: Key, values: Mapping[str, Any]) -> set[Key]:
    """Return the objects that an object's valid settings name."""
    own_section, own_name = key
    found: set[Key] = set()
    match own_section:
        case "databases":
            found.add(("storages", values.get("storage", "")))
            found.add(template_of(key, values))
        case "schedules":
            found.add(("databases", values["database"]))
            for storage in values.get("storages", ()):
                name = storage if isinstance(storage, str) else storage["name"]
                found.add(("storages", name))
            found.add(("databases", values["refresh"]))
        case "channels":
            for section in ("databases", "schedules"):
                for name in values[section]:
                    found.add((section, name))
        case "pitr":
            found.add(("storages", values["storage"]))
            found.add(("storages", values.get("second_storage", "")))
            found.add(("databases", values["database"] or own_name))
    return {(section, name) for section, name in found if name}


def template_of(key: Key, values: Mapping[str, Any]) -> Key:
    """Return the schedule that a database's auto-discovery copies. Its name is "" if there is none."""
    section, _ = key
    if section != "databases":
        return "schedules", ""
    return "schedules", values.get("discovery", {}).get("schedule", "")
