"""Repairs, which revert a transaction or bring back rows from a backup or a time, and keep later writes."""
