"""The worker: a supervisor, one process per queue, and an upkeep process for periodic tasks.

`dashboard.wiring.worker` gives the supervisor its processor and its tasks. Each queue's process runs its jobs
in threads. The WAL process exists on workers that serve the backup queue without `--drain`.

The supervisor replaces a process that is not ready after 60 seconds, or has no jobs and is unresponsive for
twice `STALE_SECONDS` (at least 60 seconds). `/api/status` notices an exit within 5 seconds, and a hung or
killed worker after `STALE_SECONDS`.

The maintenance tasks in `dashboard.wiring.upkeep` do not use the queue, and each group has its own
thread. The groups `fast` and `planning` must use only the metadata database, so that a slow storage cannot
delay scheduling. A worker reserves a row by writing a deadline to it (`jobs.metadata.lease`), so its death
only delays the work. Writes that could lose data are fenced, because a paused worker can outlive its lease.
"""
