"""pgbr backs up, restores and migrates PostgreSQL databases."""

__version__ = "1.0.0"
