"""Backup schedules: when they run, which backups they keep, and their health checks."""
