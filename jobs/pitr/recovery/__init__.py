"""Point-in-time recoveries. `jobs.drill.recovery` tests them.

`jobs.pitr.recovery.processor.RecoveryProcessor.work` performs these steps:

1. It unpacks the base backup and its incrementals, and verifies all that it reads.
2. It finds the last commit to replay, and starts a temporary server (`jobs.pitr.recovery.settings`) that
   receives WAL a few segments ahead. The server's limits come from the control file, and `max_stack_depth`
   from the worker's stack limit. Settings that isolate it or affect the text of values are fixed.
3. After the promotion, it checks that the new timeline branched off at that commit.
4. It dumps one database and restores it as above. A drill loads a sample, and compares each column in binary
   form, or else as text.

A base backup's manifest has the source's `settings`, except those that the role may not read or that its
session overrides. Missing text formats and preloaded libraries come from the backup's configuration files,
without included files. Otherwise they are unknown.
"""
