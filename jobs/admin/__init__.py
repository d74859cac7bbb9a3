"""Django admin classes for the jobs app. Importing this package registers them."""

# ruff: noqa: F401

import jobs.admin.activity.admin
import jobs.admin.backups.admin
import jobs.admin.databases.admin
import jobs.admin.migrate.admin
import jobs.admin.notifications
import jobs.admin.queue
import jobs.admin.restores.admin
import jobs.admin.storages.admin
import jobs.admin.uploads
import jobs.admin.workers
