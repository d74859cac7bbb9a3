"""Copying of backups to additional storages."""
