"""Django admin classes for the jobs app. Importing this package registers them."""

from jobs.admin import (
    activity,
    backups,
    databases,
    migrations,
    notifications,
    queue,
    restores,
    storages,
    uploads,
    workers,
)

__all__ = [
    "activity",
    "backups",
    "databases",
    "migrations",
    "notifications",
    "queue",
    "restores",
    "storages",
    "uploads",
    "workers",
]
