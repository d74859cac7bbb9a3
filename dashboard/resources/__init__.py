"""Databases, storages, schedules and channels as plain settings, for the API, commands and files."""
