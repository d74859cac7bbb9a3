"""The web interface around the admin pages: Overview, accounts, live updates and metrics."""

import pgbr  # noqa: F401  # Enables the old import paths in pgbr.compat.
