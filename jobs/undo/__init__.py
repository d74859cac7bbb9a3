"""Undo and Redo of restores, migrations and repairs, and removal of the data that they keep for it.

A job keeps what it replaced on the target's server, and its history row names that in `kept_name`. Undo and
Redo are not queued. `operations` runs them in the caller's process, under the lock that a job holds on its
target. Each keeps what it replaces, so the two can alternate:

- A replaced database was only renamed, so the two databases swap their names again.
- A table restore left a journal and undo tables in the target. `kept_rows` exchanges their rows with the live
  ones in one transaction.
- A repair left both forms of each changed row there. `kept_rows` hands them to `jobs.repair.engine`,
  which reverts them like any other changes, so later writes stay or are conflicts.

The target and the history cannot commit together. The row's `changing` is therefore set first. If the process
dies, `reconcile` learns the outcome from the databases' OIDs or from the journal, and records it.

Kept data is dropped on request or when it expires, and `hazards` reports any harm that it does until then.
A job that created a database has replaced nothing, and `drop_copy` removes that database.
"""
