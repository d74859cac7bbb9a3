"""Restore selected tables into a live database in one transaction, and undo that."""
