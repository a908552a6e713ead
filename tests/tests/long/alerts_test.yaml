# For `promtool test rules`: the rules that are more than a comparison.
rule_files: [../../../docs/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="j", instance="router"}', values: "1x5 0x20"}
      - {series: 'router_build_info{job="j", instance="router", version="1"}', values: "1x5 stale"}
      - {series: 'up{job="j", instance="other"}', values: "0x25"}
      - {series: 'router_registry_certificate_expiry_timestamp_seconds{instance="no-api"}', values: "0x25"}
      - {series: 'router_certificate_soonest_expiry_timestamp_seconds{instance="soon"}', values: "86400x25"}
      - {series: 'router_certificate_soonest_expiry_timestamp_seconds{instance="late"}', values: "8640000x25"}
      - {series: 'router_requests_total{job="j", instance="failing", status="2xx"}', values: "0+90x25"}
      - {series: 'router_requests_total{job="j", instance="failing", status="5xx"}', values: "0+10x25"}
      - {series: 'router_upstream_faults_total{job="j", instance="failing", reason="a"}', values: "0+10x25"}
      - {series: 'router_requests_total{job="j", instance="application", status="5xx"}', values: "0+100x25"}
      - {series: 'gatehouse_registrar_last_accepted_seconds{job="j", instance="cut-off"}', values: "100x25"}
      - {series: 'gatehouse_registrar_route_healthy{job="j", instance="cut-off", host="a"}', values: "1x25"}
      - {series: 'gatehouse_registrar_last_accepted_seconds{job="j", instance="withdrawn"}', values: "100x25"}
      - {series: 'gatehouse_registrar_route_healthy{job="j", instance="withdrawn", host="a"}', values: "0x25"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RouterDown", instance="router"}', value: 1}
          - {labels: '{alertname="RouterCertificateExpiring", instance="soon"}', value: 1}
          - {labels: '{alertname="RouterUpstreamFailures", instance="failing"}', value: 1}
          - {labels: '{alertname="RegistrarCannotAnnounce", instance="cut-off"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'up{job="j", instance="dead"}', values: "1x5 0x60"}
      - {series: 'gatehouse_broker_build_info{job="j", instance="dead", version="1"}', values: "1x5 stale"}
      - {series: 'gatehouse_broker_problems{instance="a"}', values: "1x60"}
      - {series: 'gatehouse_broker_circuit_breaker_open{instance="a"}', values: "1x60"}
      - {series: 'gatehouse_broker_paused{instance="a"}', values: "1x60"}
      - {series: 'gatehouse_broker_cluster_healthy{instance="a", cluster="sick", tenant="t"}', values: "0x60"}
      - {series: 'gatehouse_broker_cluster_healthy{instance="b", cluster="sick", tenant="t"}', values: "0x60"}
      - {series: 'gatehouse_broker_backup_interval_seconds{job="j", instance="a"}', values: "600x60"}
      - {series: 'gatehouse_broker_cluster_last_backup_timestamp_seconds{job="j", instance="a", cluster="overdue", tenant="t"}', values: "0x60"}
      - {series: 'gatehouse_broker_cluster_last_backup_timestamp_seconds{job="j", instance="a", cluster="recent", tenant="t"}', values: "0+60x60"}
      - {series: 'gatehouse_broker_backup_interval_seconds{job="j", instance="b"}', values: "0x60"}
      - {series: 'gatehouse_broker_cluster_last_backup_timestamp_seconds{job="j", instance="b", cluster="disabled", tenant="t"}', values: "0x60"}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - {labels: '{alertname="BrokerDown"}', value: 1}
          - {labels: '{alertname="BrokerNeedsAttention"}', value: 1}
          - {labels: '{alertname="BrokerCircuitBreakerOpen"}', value: 1}
          - {labels: '{alertname="BrokerClusterUnhealthy", cluster="sick"}', value: 1}
          - {labels: '{alertname="BrokerBackupOverdue", cluster="overdue"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'gatehouse_broker_offsite_backup_timestamp_seconds{instance="a"}', values: "0x200"}
      - {series: 'gatehouse_broker_offsite_backup_max_age_seconds{instance="a"}', values: "3600x200"}
      - {series: 'gatehouse_broker_replica_in_sync{instance="a", broker="behind"}', values: "0x200"}
      - {series: 'gatehouse_broker_replica_in_sync{instance="a", broker="joined"}', values: "0x30 1x170"}
      - {series: 'gatehouse_broker_pool_hosts{instance="a", state="free"}', values: "1x100 0x100"}
    promql_expr_test:
      - expr: count by (alertname, broker) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples: []
      - expr: count by (alertname, broker) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="PlatformBackupOverdue"}', value: 1}
          - {labels: '{alertname="BrokerReplicaBehind", broker="behind"}', value: 1}
          - {labels: '{alertname="BrokerPoolExhausted"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'gatehouse_broker_backup_disk_size_bytes{instance="a"}', values: "1000x180"}
      - {series: 'gatehouse_broker_backup_disk_available_bytes{instance="a"}', values: "500x59 50x59 0x60"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 110m
        exp_samples:
          - {labels: '{alertname="BrokerBackupDiskLow"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 170m
        exp_samples:
          - {labels: '{alertname="BrokerBackupDiskLow"}', value: 1}
          - {labels: '{alertname="BrokerBackupDiskFull"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'up{job="j", instance="guard"}', values: "0x1500"}
      - {series: 'nodeguard_build_info{job="j", instance="guard"}', values: "1x1400 stale"}
      - {series: 'up{job="j", instance="registrar"}', values: "0x1500"}
      - {series: 'gatehouse_registrar_last_accepted_seconds{job="j", instance="registrar"}', values: "0x1400 stale"}
      - {series: 'nodeguard_inbound_mode{instance="rebooted", mode="audit"}', values: "1x700 stale _x5 1x800"}
      - {series: 'nodeguard_inbound_mode{instance="recent", mode="audit"}', values: "0x700 1x800"}
      - {series: 'nodeguard_inbound_mode{instance="enforcing", mode="audit"}', values: "1x1490 0x10"}
      - {series: 'nodeguard_inbound_confirmation{instance="locked-out", state="rolled-back"}', values: "1x1500"}
      - {series: 'nodeguard_conntrack_entries{instance="filling"}', values: "80x1500"}
      - {series: 'nodeguard_conntrack_entries_limit{instance="filling"}', values: "100x1500"}
      - {series: 'nodeguard_conntrack_entries{instance="busy"}', values: "79x1500"}
      - {series: 'nodeguard_conntrack_entries_limit{instance="busy"}', values: "100x1500"}
      - {series: 'nodeguard_health{instance="open", health="open"}', values: "1x1500"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="NodeGuardDown", instance="guard"}', value: 1}
          - {labels: '{alertname="NodeGuardConntrackFilling", instance="filling"}', value: 1}
          - {labels: '{alertname="RegistrarDown", instance="registrar"}', value: 1}
          - {labels: '{alertname="NodeGuardAuditing", instance="rebooted"}', value: 1}
          - {labels: '{alertname="NodeGuardRolledBack", instance="locked-out"}', value: 1}
          - {labels: '{alertname="NodeGuardOpen", instance="open"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'router_acme_renewals_overdue{instance="stuck"}', values: "1x90"}
      - {series: 'router_acme_renewals_overdue{instance="renewing"}', values: "0x85 1x5"}
      - {series: 'router_acme_soonest_expiry_timestamp_seconds{instance="short-lived"}', values: "400000x90"}
      - {series: 'router_acme_names{instance="limited", state="limited"}', values: "3x90"}
      - {series: 'router_acme_names{instance="burst", state="limited"}', values: "0x60 3x30"}
      - {series: 'router_acme_fallback_certificates{instance="now"}', values: "0x60 2x30"}
      - {series: 'router_acme_fallback_certificates{instance="earlier"}', values: "2x90"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="RouterAcmeRenewalOverdue", instance="stuck"}', value: 1}
          - {labels: '{alertname="RouterAcmeOrdersLimited", instance="limited"}', value: 1}
          - {labels: '{alertname="RouterAcmeFallbackUsed", instance="now"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'gatehouse_broker_clusters_with_advisory{instance="a", component="runc", version="1.4.3"}', values: "7x90"}
      - {series: 'gatehouse_broker_clusters_with_advisory{instance="b", component="runc", version="1.4.3"}', values: "7x90"}
      - {series: 'gatehouse_broker_clusters_with_advisory{instance="a", component="etcd", version="3.6.1"}', values: "7x60 stale"}
    promql_expr_test:
      - expr: count by (alertname, component) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="ComponentUnsupported", component="runc"}', value: 1}
