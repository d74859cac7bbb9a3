"""The PostgreSQL job queue, which ensures that no job is lost or silently run twice.

A job is a row of job_queue. It goes from `pending` through `active` to `completed`, `failed` or `cancelled`.
The SQL is in `sql.py`. Workers poll, so NOTIFY only reduces latency.

1. Enqueue. The row is inserted in the caller's transaction, so a rollback enqueues nothing.
2. Claim. A process takes one due row per free slot with `FOR UPDATE SKIP LOCKED`. The same statement assigns
   a new `claim_id` and writes the history row. No transaction stays open while the job runs.
3. Heartbeat. The process renews its claims every `HEARTBEAT_SECONDS` and kills the tools of any job it has
   lost. Upkeep requeues jobs that have had no heartbeat for `STALE_SECONDS`. A worker that shuts down
   requeues its unfinished jobs.
4. Fencing. Every write about a job names its `claim_id`, which is never reused and also determines the stored
   file's path. A worker that resumes after losing its job cannot overwrite the new owner's result.
5. Finish. One transaction writes the final status, the history and the timeline. If the response is lost, the
   worker retries and learns whether it committed.

`jobs.worker.runner.JobRun` writes the final status inside the processor's `work` context manager, so that it
can still clean up after a lost claim.

`jobs.queue.admission` keeps a job queued while its server or target is busy. Advisory locks on that server
enforce the limits. If another account, host name or instance holds one, the waiting job connects again every
5 to 60 seconds. A dump's lock is held in the database `postgres`, on a connection that stays open 2 more
seconds for reuse.

A row that another session locks in the metadata database delays its job, stops its schedule from firing or
makes its worker appear unresponsive. The queue and the scheduler wait at most 0.5 seconds for it, and other
tasks 5.

Suggested reading order: `sql`, `claim`, `heartbeat`, `finish`, `reap`, `admission`.
"""
