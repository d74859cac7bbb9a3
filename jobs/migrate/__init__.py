"""Migrations, which stream pg_dump into pg_restore. Django's schema migrations are in `migrations`."""
