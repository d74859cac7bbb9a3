"""Restoring a backup or an upload into a database, and undoing that."""
