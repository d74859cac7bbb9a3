"""Base backups: physical copies of a whole server, from which its WAL is replayed."""
