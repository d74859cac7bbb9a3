"""The worker: a supervisor, one process per queue, and an upkeep process for periodic tasks."""
