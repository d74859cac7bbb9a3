"""All kinds of configurable objects."""

from __future__ import annotations

from typing import Any

from dashboard.resources.base import Resource
from dashboard.resources.channels import CHANNELS
from dashboard.resources.databases import DATABASES
from dashboard.resources.schedules import SCHEDULES
from dashboard.resources.storages import STORAGES

# An object refers only to kinds that come before its own. Create in this order, and delete in reverse.
RESOURCES: tuple[Resource[Any], ...] = (STORAGES, DATABASES, SCHEDULES, CHANNELS)
