# What should wake somebody, from pgbr's /metrics. docs/monitoring.md says how to scrape it; alerts_test.yml beside
# this file shows when each of them fires. Give the scrape the job name "pgbr", or change PgbrDown.
groups:
  - name: pgbr
    rules:
      - alert: PgbrDown
        expr: up{job="pgbr"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: pgbr's dashboard or its database does not answer
          description: Nothing can be said about the backups until it does. See /api/health and /api/ready.

      - alert: PgbrNoWorker
        expr: pgbr_workers == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No worker serves {{ $labels.role }}
          description: Its jobs wait; without upkeep no schedule runs. Start `pgbr runworker`.

      - alert: PgbrBackupFailed
        expr: pgbr_database_failing == 1
        labels: {severity: critical}
        annotations:
          summary: The last backup of {{ $labels.database }} failed
          description: Its page has the error and the log. It fires until a backup succeeds.

      - alert: PgbrScheduleOverdue
        expr: pgbr_schedule_overdue == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.schedule }} should have backed up {{ $labels.database }}"
          description: No worker runs schedules, or its turn does not come.

      - alert: PgbrScheduleBroken
        expr: pgbr_schedule_broken == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.schedule }} of {{ $labels.database }} cannot run as it is"
          description: Its page says what is wrong.

      - alert: PgbrNoGoodBackup
        expr: pgbr_database_has_good_backup == 0
        for: 1d
        labels: {severity: critical}
        annotations:
          summary: There is no good backup of {{ $labels.database }}
          description: It has been registered for a day, or lost its last one. Back it up.

      - alert: PgbrBackupOld
        expr: time() - pgbr_database_last_success_timestamp_seconds > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: The newest good backup of {{ $labels.database }} is {{ $value | humanizeDuration }} old
          description: For databases that are backed up less often than daily, raise the limit.

      - alert: PgbrBackupShrank
        expr: >-
          pgbr_database_last_success_size_bytes
          < 0.5 * avg_over_time(pgbr_database_last_success_size_bytes[7d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The newest backup of {{ $labels.database }} is less than half of what they were in the last week
          description: Was something deleted that should be there, or the login's rights taken away?

      - alert: PgbrBackupDisproven
        expr: pgbr_database_disproven == 1
        labels: {severity: critical}
        annotations:
          summary: A backup of {{ $labels.database }} failed its drill
          description: It does not restore into what was dumped. The drill's page says what differs; back it up again.

      - alert: PgbrDrillFailing
        expr: pgbr_schedule_drill_failing == 1 and pgbr_schedule_enabled == 1
        labels: {severity: warning}
        annotations:
          summary: The last drill of {{ $labels.schedule }} failed or could not run
          description: The schedule's page shows the error. Fix the cause, then run a drill of the newest backup.

      - alert: PgbrStorageUnusable
        expr: pgbr_storage_usable == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The storage {{ $labels.storage }} failed its last test
          description: Its page has the error. Test it again once that is mended.

      - alert: PgbrCopiesLagging
        expr: pgbr_storage_copies_lagging > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} copies are missing in {{ $labels.storage }}"
          description: Backups lie in fewer places than they should. Does that storage answer?

      - alert: PgbrQueueStuck
        expr: pgbr_queue_oldest_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: A {{ $labels.queue }} job has waited for {{ $value | humanizeDuration }}
          description: All slots are taken by long jobs, or something it needs is held by another one.

      - alert: PgbrWorkersVanish
        expr: pgbr_job_put_back_last_day{event="stalled"} > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} times in a day a worker fell silent in the middle of a job"
          description: Is it killed for want of memory? The jobs' timelines name the workers.

      - alert: PgbrNotificationsFail
        expr: pgbr_notification_target_failing == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.target }} of {{ $labels.owner }} could not be told of something for an hour"
          description: Its page has the error. Send a test once that is mended.
