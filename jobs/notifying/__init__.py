"""Notifications about failures, ongoing problems and their resolution.

Events are derived from the tables: from finished jobs and from ongoing problems. They are written to an
outbox, one row per channel and event, which any live process can deliver.
"""
