"""Backup schedules: when they run, which backups they keep, and their health checks."""

import pgbr  # noqa: F401  # Enables the old import paths in pgbr.compat.
