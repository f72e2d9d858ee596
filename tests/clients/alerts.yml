# For `promtool test rules`. Each rule fires for the job "ill", and not for the job "well". No other rule fires.
rule_files: [../../config/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="well"}', values: 1x600}
      - {series: 'up{job="ill"}', values: 1x5 0x600}
      - {series: 'ringwork_ready{job="well"}', values: 1x600}
      - {series: 'ringwork_ready{job="ill"}', values: 1x5 stale}
      - {series: 'up{job="another program"}', values: 0x600}
    promql_expr_test:
      - expr: &firing 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkClusterDown", job="ill"}', value: 1}]

  # The pods are gone, and with them the targets.
  - interval: 1m
    input_series:
      - {series: 'up{job="ill"}', values: 1x5 stale}
      - {series: 'ringwork_ready{job="ill"}', values: 1x5 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingworkClusterDown", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_automation_waiting{job="well"}', values: 1x100 0x500}
      - {series: 'ringwork_automation_waiting{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkAutomationWaits", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_members{job="well", state="down"}', values: 0x600}
      - {series: 'ringwork_members{job="ill", state="down"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkMemberDown", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_ready{job="well"}', values: 1x600}
      - {series: 'ringwork_ready{job="ill"}', values: 0x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkNotReady", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_modules_failing{job="well"}', values: 1 0x600}
      - {series: 'ringwork_modules_failing{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkModuleFails", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_routes_broken{job="well"}', values: 1 0x600}
      - {series: 'ringwork_routes_broken{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkRouteBroken", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_settled{job="well"}', values: 1x300 0x300}
      - {series: 'ringwork_settled{job="ill"}', values: 0x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkNotSettled", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_request_duration_seconds_count{job="well", module="kv", outcome="done"}', values: 0+1000x600}
      - {series: 'ringwork_request_duration_seconds_count{job="ill", module="kv", outcome="done"}', values: 0+1000x600}
      - {series: 'ringwork_request_duration_seconds_count{job="well", module="kv", outcome="refused"}', values: 0+5x600}
      - {series: 'ringwork_request_duration_seconds_count{job="ill", module="kv", outcome="refused"}', values: 0+20x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkRequestsFail", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_request_duration_seconds_bucket{job="well", module="kv", le="1"}', values: 0+995x600}
      - {series: 'ringwork_request_duration_seconds_bucket{job="ill", module="kv", le="1"}', values: 0+980x600}
      - {series: 'ringwork_request_duration_seconds_bucket{job="well", module="kv", le="2.5"}', values: 0+1000x600}
      - {series: 'ringwork_request_duration_seconds_bucket{job="ill", module="kv", le="2.5"}', values: 0+1000x600}
      - {series: 'ringwork_request_duration_seconds_bucket{job="well", module="kv", le="+Inf"}', values: 0+1000x600}
      - {series: 'ringwork_request_duration_seconds_bucket{job="ill", module="kv", le="+Inf"}', values: 0+1000x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkRequestsSlow", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_disk_full{job="well"}', values: 0x600}
      - {series: 'ringwork_disk_full{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkDiskFull", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_disk_shortfall_after_loss_bytes{job="well"}', values: 0x600}
      - {series: 'ringwork_disk_shortfall_after_loss_bytes{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkNoRoomForALoss", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_disk_refuses_transfers{job="well"}', values: 0x600}
      - {series: 'ringwork_disk_refuses_transfers{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkTransfersWaitForRoom", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_stores_set_aside{job="well"}', values: 0x600}
      - {series: 'ringwork_stores_set_aside{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkDataSetAside", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_disk_free_bytes{job="well"}', values: 3000-1x600}
      - {series: 'ringwork_disk_free_bytes{job="ill"}', values: 3000-2x600}
      - {series: 'ringwork_disk_size_bytes{job="well"}', values: 10000x600}
      - {series: 'ringwork_disk_size_bytes{job="ill"}', values: 10000x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkDiskFillsUp", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_memory_resident_bytes{job="well"}', values: 85x600}
      - {series: 'ringwork_memory_resident_bytes{job="ill"}', values: 95x600}
      - {series: 'ringwork_memory_limit_bytes{job="well"}', values: 100x600}
      - {series: 'ringwork_memory_limit_bytes{job="ill"}', values: 100x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkMemoryHigh", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_open_files{job="well"}', values: 85x600}
      - {series: 'ringwork_open_files{job="ill"}', values: 95x600}
      - {series: 'ringwork_open_files_limit{job="well"}', values: 100x600}
      - {series: 'ringwork_open_files_limit{job="ill"}', values: 100x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkOpenFilesHigh", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_certificate_expires_timestamp_seconds{job="well"}', values: 2700000x600}
      - {series: 'ringwork_certificate_expires_timestamp_seconds{job="ill"}', values: 2500000x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkCertificateExpires", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_logins_failed_total{job="well"}', values: 0+50x600}
      - {series: 'ringwork_logins_failed_total{job="ill"}', values: 0+70x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkLoginsFail", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_entity_groups_without_leader{job="well"}', values: 0x600}
      - {series: 'ringwork_entity_groups_without_leader{job="ill"}', values: 2x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkEntitiesUnavailable", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_entity_groups_at_risk{job="well"}', values: 0x600}
      - {series: 'ringwork_entity_groups_at_risk{job="ill"}', values: 2x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkEntitiesAtRisk", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_entity_archive_lag_seconds{job="well"}', values: 2x600}
      - {series: 'ringwork_entity_archive_lag_seconds{job="ill"}', values: 70x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkArchiveLags", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_archive_lag_seconds{job="well"}', values: 2x600}
      - {series: 'ringwork_archive_lag_seconds{job="ill"}', values: 70x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkArchiveLags", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_entity_standby_lag_seconds{job="well"}', values: 2x600}
      - {series: 'ringwork_entity_standby_lag_seconds{job="ill"}', values: 70x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkEntityStandbyLags", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_entity_runs_stuck{job="well"}', values: 0x600}
      - {series: 'ringwork_entity_runs_stuck{job="ill"}', values: 2x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkRunsStuck", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_entity_keys_near_limit{job="well"}', values: 0x600}
      - {series: 'ringwork_entity_keys_beyond_limit{job="well"}', values: 0x600}
      - {series: 'ringwork_entity_keys_unindexed{job="well"}', values: 0x600}
      - {series: 'ringwork_entity_keys_unmigrated{job="well"}', values: 0x600}
      - {series: 'ringwork_entity_keys_near_limit{job="ill"}', values: 1x600}
      - {series: 'ringwork_entity_keys_beyond_limit{job="ill"}', values: 0x600}
      - {series: 'ringwork_entity_keys_unindexed{job="ill"}', values: 0x600}
      - {series: 'ringwork_entity_keys_unmigrated{job="ill"}', values: 0x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkKeysNeedAttention", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_replication_lag_seconds{job="well"}', values: 290x600}
      - {series: 'ringwork_replication_lag_seconds{job="ill"}', values: 310x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkLinkLags", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_replication_lag_seconds{job="well"}', values: 200x600}
      - {series: 'ringwork_replication_lag_seconds{job="ill"}', values: 200x600}
      - {series: 'ringwork_replication_expires_in_seconds{job="well"}', values: 210x600}
      - {series: 'ringwork_replication_expires_in_seconds{job="ill"}', values: 190x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkLinkExpires", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_replication_source_lag_seconds{job="well"}', values: 65x600}
      - {series: 'ringwork_replication_source_lag_seconds{job="ill"}', values: 0+60x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkStandbyLags", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_quarantined_calls{job="ill", module="rooms", key="a", method="say"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkCallInQuarantine", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_outbox_oldest_due_seconds{job="well"}', values: 50x600}
      - {series: 'ringwork_outbox_oldest_due_seconds{job="ill"}', values: 70x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkJobsWait", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_visitor_keys_failing{job="well"}', values: 0x600}
      - {series: 'ringwork_visitor_keys_failing{job="ill"}', values: 1x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkVisitorKeysFail", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_calls_total{job="well", module="orders", kind="method", name="pay", outcome="ok"}', values: 0+100x600}
      - {series: 'ringwork_calls_total{job="well", module="orders", kind="method", name="pay", outcome="declined"}', values: 0+100x600}
      - {series: 'ringwork_calls_total{job="well", module="orders", kind="method", name="pay", outcome="failed"}', values: 0+2x600}
      - {series: 'ringwork_calls_total{job="ill", module="orders", kind="step", name="fulfil/ship", outcome="ok"}', values: 0+100x600}
      - {series: 'ringwork_calls_total{job="ill", module="orders", kind="step", name="fulfil/ship", outcome="failed"}', values: 0+10x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkCallsFail", job="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'ringwork_call_run_seconds_bucket{job="well", module="orders", kind="step", name="fulfil/ship", le="1"}', values: 0x600}
      - {series: 'ringwork_call_run_seconds_bucket{job="well", module="orders", kind="step", name="fulfil/ship", le="2.5"}', values: 0+100x600}
      - {series: 'ringwork_call_run_seconds_bucket{job="well", module="orders", kind="step", name="fulfil/ship", le="+Inf"}', values: 0+100x600}
      - {series: 'ringwork_call_run_seconds_bucket{job="ill", module="orders", kind="method", name="pay", le="1"}', values: 0+90x600}
      - {series: 'ringwork_call_run_seconds_bucket{job="ill", module="orders", kind="method", name="pay", le="2.5"}', values: 0+100x600}
      - {series: 'ringwork_call_run_seconds_bucket{job="ill", module="orders", kind="method", name="pay", le="+Inf"}', values: 0+100x600}
    promql_expr_test:
      - expr: *firing
        eval_time: 7h
        exp_samples: [{labels: '{alertname="RingworkMethodSlow", job="ill"}', value: 1}]
