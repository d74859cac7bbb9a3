"""Backups, restores, migrations and drills, and the queue and workers that run them."""
