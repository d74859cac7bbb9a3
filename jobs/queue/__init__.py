"""The PostgreSQL job queue, which ensures that no job is lost or silently run twice.

A job is a row of job_queue. A worker claims it by setting it to `active` with a claim id that is never
reused, and the same statement creates the job's history row. The worker sends a heartbeat every 15 s and
finalizes both rows under its claim, again in one statement. After 90 s without a heartbeat, the reaper
requeues the job. The original worker can then write nothing about it, because its claim id no longer matches.

Suggested reading order: `jobs.queue.sql`, `jobs.queue.claim`, `jobs.queue.heartbeat`,
`jobs.queue.finish`, `jobs.queue.reap`, `jobs.queue.admission`.
"""
