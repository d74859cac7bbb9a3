"""Taking a backup: run pg_dump, store its output, and record what it contains."""
