"""Django admin classes for the jobs app. Importing this package registers them."""

from jobs.admin import notifications, queue, uploads, workers
from jobs.admin.activity import admin as activity_admin
from jobs.admin.backups import admin as backups_admin
from jobs.admin.databases import admin as databases_admin
from jobs.admin.migrate import admin as migrate_admin
from jobs.admin.restores import admin as restores_admin
from jobs.admin.storages import admin as storages_admin

__all__ = [
    "activity_admin",
    "backups_admin",
    "databases_admin",
    "migrate_admin",
    "notifications",
    "queue",
    "restores_admin",
    "storages_admin",
    "uploads",
    "workers",
]
