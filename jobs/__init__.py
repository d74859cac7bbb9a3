"""Backups, restores, migrations and drills, and the queue and workers that run them."""

import pgbr  # noqa: F401  # Enables the old import paths in pgbr.compat.
