"""Restoring a backup or an upload into a database. `jobs.undo` takes a restore back.

Enqueueing a restore protects its backup from deletion. `jobs.restore.processor.RestoreProcessor.work` then
performs these steps:

1. It takes an advisory lock on the target. Renames and drops use the connection that holds the lock, so a
   worker that has lost it cannot issue them. An unreachable worker's lock is taken over after 2 minutes.
   Roles may hold it in different maintenance databases, so a job also looks for it in `pg_locks`. A shared
   lock in the maintenance database makes a job that would swap that database wait.
2. It opens the first readable copy and repeats the pre-flight checks.
3. It either stages and verifies the dump on disk, or streams it and withholds the last bytes until the
   checksum matches. A local file with no other copy is verified while it loads into a temporary database.
4. It loads a temporary database or the target itself, depending on the mode, and checks for missing
   relations. If pg_restore is newer than the server, pgbr sends its SQL output without the unknown settings.
   It also sends the SQL itself where TimescaleDB or pg_cron needs statements in between
   (`jobs.restore.extensions`), and where the target refuses the column option `pg_attver` of newer minor
   releases (`pgbr.postgres.dumpfiles.column_versions`).
5. It decides the job's risks again. If one stops it, the loaded database is held (`jobs.restore.held`).
6. It gives a temporary database the target's name in one transaction. The OIDs are saved first, so that
   another worker can tell whether the swap happened.

An in-place table restore instead switches the rows in one transaction, and records that in the target. A
migration feeds the same steps from pg_dump, and a drill uses a temporary server.
"""
