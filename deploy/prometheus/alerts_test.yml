# Run with `promtool test rules deploy/prometheus/alerts_test.yml`. Only the first series of each pair fires an alert.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="pgbr", instance="down"}', values: "0x2000"}
      - {series: 'up{job="pgbr", instance="fine"}', values: "1x2000"}
      - {series: 'pgbr_workers{role="backup"}', values: "0x2000"}
      - {series: 'pgbr_workers{role="restore"}', values: "1x2000"}
      - {series: 'pgbr_database_failing{database="shop"}', values: "1x2000"}
      - {series: 'pgbr_database_failing{database="wiki"}', values: "0x2000"}
      - {series: 'pgbr_schedule_overdue{schedule="nightly", database="shop"}', values: "1x2000"}
      - {series: 'pgbr_schedule_overdue{schedule="hourly", database="wiki"}', values: "0x2000"}
      - {series: 'pgbr_schedule_broken{schedule="nightly", database="shop"}', values: "1x2000"}
      - {series: 'pgbr_schedule_broken{schedule="hourly", database="wiki"}', values: "0x2000"}
      - {series: 'pgbr_database_has_good_backup{database="shop"}', values: "0x2000"}
      - {series: 'pgbr_database_has_good_backup{database="wiki"}', values: "1x2000"}
      # The rules are evaluated at 120000 s (2000 minutes), when only the first backup is over two days old.
      - {series: 'pgbr_database_last_success_timestamp_seconds{database="shop"}', values: "-60000x2000"}
      - {series: 'pgbr_database_last_success_timestamp_seconds{database="wiki"}', values: "100000x2000"}
      - {series: 'pgbr_database_last_success_size_bytes{database="shop"}', values: "1000x1990 100x10"}
      - {series: 'pgbr_database_last_success_size_bytes{database="wiki"}', values: "1000x1990 900x10"}
      - {series: 'pgbr_schedule_drill_failing{schedule="nightly", database="shop"}', values: "1x2000"}
      - {series: 'pgbr_schedule_drill_failing{schedule="hourly", database="wiki"}', values: "0x2000"}
      - {series: 'pgbr_schedule_enabled{schedule="nightly", database="shop"}', values: "1x2000"}
      - {series: 'pgbr_schedule_enabled{schedule="hourly", database="wiki"}', values: "1x2000"}
      - {series: 'pgbr_storage_usable{storage="bucket"}', values: "0x2000"}
      - {series: 'pgbr_storage_usable{storage="folder"}', values: "1x2000"}
      - {series: 'pgbr_storage_directory_wrong{storage="nas"}', values: "1x2000"}
      - {series: 'pgbr_storage_directory_wrong{storage="folder"}', values: "0x2000"}
      - {series: 'pgbr_storage_space_low{storage="nas"}', values: "1x2000"}
      - {series: 'pgbr_storage_space_low{storage="folder"}', values: "0x2000"}
      - {series: 'pgbr_storage_sas_expiry_timestamp_seconds{storage="azure"}', values: "1000000x2000"}
      - {series: 'pgbr_storage_sas_expiry_timestamp_seconds{storage="archive"}', values: "2000000x2000"}
      - {series: 'pgbr_storage_copies_lagging{storage="bucket"}', values: "2x2000"}
      - {series: 'pgbr_storage_copies_lagging{storage="folder"}', values: "0x2000"}
      - {series: 'pgbr_queue_oldest_seconds{queue="backup"}', values: "7200x2000"}
      - {series: 'pgbr_queue_oldest_seconds{queue="restore"}', values: "0x2000"}
      - {series: 'pgbr_job_put_back_last_day{event="stalled"}', values: "4x2000"}
      - {series: 'pgbr_job_put_back_last_day{event="handed_back"}', values: "40x2000"}
      - {series: 'pgbr_notification_target_failing{target="ops", owner="ada"}', values: "1x2000"}
      - {series: 'pgbr_notification_target_failing{target="chat", owner="ada"}', values: "0x2000"}
      - {series: 'pgbr_pitr_problem{server="shop", kind="not_streaming"}', values: "1x2000"}
      - {series: 'pgbr_pitr_problem{server="wiki", kind="not_streaming"}', values: "0x2000"}
      - {series: 'pgbr_pitr_problem{server="shop", kind="gap"}', values: "1x2000"}
      - {series: 'pgbr_pitr_problem{server="wiki", kind="gap"}', values: "0x2000"}
      - {series: 'pgbr_pitr_problem{server="shop", kind="no_window"}', values: "1x2000"}
      - {series: 'pgbr_pitr_problem{server="wiki", kind="no_window"}', values: "0x2000"}
      - {series: 'pgbr_pitr_problem{server="shop", kind="database_moved"}', values: "1x2000"}
      - {series: 'pgbr_pitr_problem{server="wiki", kind="database_moved"}', values: "0x2000"}
      - {series: 'pgbr_pitr_problem{server="shop", kind="drill_failed"}', values: "1x2000"}
      - {series: 'pgbr_pitr_problem{server="wiki", kind="drill_failed"}', values: "0x2000"}
      - {series: 'pgbr_pitr_problem{server="shop", kind="standby"}', values: "1x2000"}
      - {series: 'pgbr_pitr_problem{server="wiki", kind="standby"}', values: "0x2000"}
      - {series: 'pgbr_pitr_problem{server="shop", kind="slot_left"}', values: "1x2000"}
      - {series: 'pgbr_pitr_problem{server="wiki", kind="slot_left"}', values: "0x2000"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2000m
        exp_samples:
          - {labels: 'ALERTS{alertname="PgbrDown", alertstate="firing", instance="down", job="pgbr", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrNoWorker", alertstate="firing", role="backup", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrBackupFailed", alertstate="firing", database="shop", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrScheduleOverdue", alertstate="firing", database="shop", schedule="nightly", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrScheduleBroken", alertstate="firing", database="shop", schedule="nightly", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrNoGoodBackup", alertstate="firing", database="shop", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrBackupOld", alertstate="firing", database="shop", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrBackupShrank", alertstate="firing", database="shop", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrDrillFailing", alertstate="firing", database="shop", schedule="nightly", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrStorageUnusable", alertstate="firing", severity="critical", storage="bucket"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrStorageDirectoryWrong", alertstate="firing", severity="critical", storage="nas"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrStorageSpaceLow", alertstate="firing", severity="warning", storage="nas"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrSasExpiring", alertstate="firing", severity="warning", storage="azure"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrCopiesLagging", alertstate="firing", severity="warning", storage="bucket"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrQueueStuck", alertstate="firing", queue="backup", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrWorkersVanish", alertstate="firing", event="stalled", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrNotificationsFail", alertstate="firing", owner="ada", severity="warning", target="ops"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrWalNotStreaming", alertstate="firing", kind="not_streaming", server="shop", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrWalGap", alertstate="firing", kind="gap", server="shop", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrNoRecoveryWindow", alertstate="firing", kind="no_window", server="shop", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrRecoveryIncomplete", alertstate="firing", kind="database_moved", server="shop", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrPitrJobFailed", alertstate="firing", kind="drill_failed", server="shop", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrWalAtRisk", alertstate="firing", kind="standby", server="shop", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PgbrSlotRetainsWal", alertstate="firing", kind="slot_left", server="shop", severity="warning"}', value: 1}
