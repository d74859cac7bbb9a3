"""Applying retention policies: deleting expired backups, and previewing the deletions."""
