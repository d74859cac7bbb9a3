"""The source of a repair that compares live tables with a backup or an earlier time."""
