"""Propose the source and method that lose least, given what happened to a database.

The Restore button's proposals come from `jobs.alarms.incidents` and the backups' row counts.
"""
