# Prometheus alert rules for Gatehouse. See docs/operator/monitoring.md.
groups:
  - name: gatehouse-router
    rules:
      - alert: RouterDown
        expr: up == 0 and on (job, instance) last_over_time(router_build_info[1d])
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Router {{ $labels.instance }} cannot be scraped."}
      - alert: RouterUpstreamFailures
        # Only the router's own 502, 503 and 504: an application's errors are its tenant's.
        expr: |
          sum by (job, instance) (rate(router_upstream_faults_total[5m]))
            / sum by (job, instance) (rate(router_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $value | humanizePercentage }} of requests get no response from an endpoint. The status page lists failing routes."}
      - alert: RouterAtConnectionLimit
        expr: rate(router_connections_over_limit_total[5m]) > 0
        labels: {severity: critical}
        annotations: {summary: "The router rejects connections. Raise limits.connections or add routers."}
      - alert: RouterEndpointsUnhealthy
        expr: router_endpoints_unhealthy > 0
        for: 15m
        labels: {severity: info}
        annotations: {summary: "{{ $value }} endpoints fail their health checks."}
      - alert: RouterOutOfBufferMemory
        expr: rate(router_tenant_dropped_total{kind="transfer"}[5m]) > 0
        labels: {severity: warning}
        annotations: {summary: "The router ends stalled transfers of {{ $labels.tenant }}. Limit that tenant, or raise limits.buffer_memory."}
      - alert: RouterTenantSlowed
        expr: rate(router_tenant_slowed_total[5m]) > 0
        for: 10m
        labels: {severity: info}
        annotations: {summary: "The router slows requests of {{ $labels.tenant }} ({{ $labels.limit }}). Raise that limit, or add routers."}
      - alert: RouterTenantLimited
        expr: rate(router_tenant_limited_total[5m]) > 0
        for: 10m
        labels: {severity: info}
        annotations: {summary: "Tenant {{ $labels.tenant }} exceeds a limit ({{ $labels.limit }}). Check whether its backend hangs."}
      - alert: RouterCertificateExpiring
        expr: router_certificate_soonest_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "A certificate expires within 14 days. The status page lists it first."}
      - alert: RouterAcmeUnavailable
        expr: router_acme_error == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "No automatic certificate can be ordered or renewed. The status page has the error."}
      - alert: RouterAcmeOrdersFailing
        expr: router_acme_names{state="failed"} > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "The certificate orders for {{ $value }} names fail. The status page has the errors."}
      - alert: RouterAcmeRenewalOverdue
        # Relative to the lifetime, so that it also fits short-lived certificates.
        expr: router_acme_renewals_overdue > 0
        for: 15m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} automatic certificates are near or past their expiry and not renewed. /acme has the reasons."}
      - alert: RouterAcmeOrdersLimited
        expr: router_acme_names{state="limited"} > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "acme.limits holds back the orders for {{ $value }} names. The status page lists them."}
      - alert: RouterAcmeFallbackUsed
        expr: router_acme_fallback_certificates > router_acme_fallback_certificates offset 1h
        labels: {severity: info}
        annotations: {summary: "The fallback CA has issued certificates in the last hour. The log has the primary CA's errors."}
      - alert: RouterRoutesWithoutCertificate
        expr: router_routes_without_certificate > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Clients of {{ $value }} routes get a TLS error. /readyz?verbose lists them."}
      - alert: RouterConfigurationRejected
        expr: router_last_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A configuration file or certificate is rejected. Run `router check`."}
      - alert: RouterUpgradeFailed
        expr: router_binary_upgrade_failed == 1
        labels: {severity: warning}
        annotations: {summary: "A binary upgrade failed, so the next restart may fail too. The log has the reason."}
      - alert: RouterEndpointNameFailing
        expr: router_endpoint_names_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "An endpoint's DNS name does not resolve, so its last good addresses are in use. The log has the name."}
      - alert: RouterAccessLogDropped
        expr: rate(router_access_log_dropped_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Access log records are lost. Check the disk or the log's reader."}

  - name: gatehouse-registry
    rules:
      - alert: RegistryStoreUnreachable
        expr: router_registry_stale_seconds > 60
        labels: {severity: warning}
        annotations: {summary: "The router cannot follow the registry's store, and serves its last known routes."}
      - alert: RegistryWrongStore
        expr: router_registry_foreign_store == 1
        labels: {severity: critical}
        annotations: {summary: "etcd is not the store that the active routes came from. The log says how to recover."}
      - alert: RegistryStoreFull
        expr: router_registry_etcd_full == 1
        labels: {severity: critical}
        annotations: {summary: "etcd has reached its quota and rejects route changes."}
      - alert: RegistryRoutesSkipped
        expr: router_registry_routes_skipped > 0
        for: 15m
        labels: {severity: info}
        annotations: {summary: "{{ $value }} announced routes are not active. /config lists them."}
      - alert: RegistryApiErrors
        expr: rate(router_registry_requests_total{code=~"5.."}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The registry API responds with {{ $labels.code }}. Check the router's log."}
      - alert: RegistryCertificateExpiring
        # 0 means that the router serves no API.
        expr: (router_registry_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The registry API's certificate expires within 14 days. Registrars then fail, and their routes expire."}
      - alert: RegistryAuditLogFailing
        expr: rate(router_registry_audit_failures_total[5m]) > 0
        labels: {severity: warning}
        annotations: {summary: "Changes are missing from the audit log. Check its disk."}
      - alert: RegistrarDown
        expr: up == 0 and on (job, instance) last_over_time(gatehouse_registrar_last_accepted_seconds[1d])
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Registrar {{ $labels.instance }} cannot be scraped."}
      - alert: RegistrarRoutesRejected
        expr: gatehouse_registrar_routes_refused > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The registry rejects routes of {{ $labels.instance }}. Check the tenant's zones."}
      - alert: RegistrarCannotAnnounce
        expr: gatehouse_registrar_last_accepted_seconds > 40 and on (job, instance) gatehouse_registrar_route_healthy == 1
        labels: {severity: warning}
        annotations: {summary: "No registry accepts the announcements of {{ $labels.instance }}. Check its network and credential."}
      - alert: RegistrarConfigurationRejected
        expr: gatehouse_registrar_configuration_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A changed registrar file is rejected. The log names the field."}

  - name: gatehouse-nodeguard
    rules:
      - alert: NodeGuardDown
        expr: up == 0 and on (job, instance) last_over_time(nodeguard_build_info[1d])
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The node guard of {{ $labels.instance }} cannot be scraped. A stopped guard applies no peer changes."}
      - alert: NodeGuardOpen
        expr: nodeguard_health{health="open"} == 1
        labels: {severity: critical}
        annotations: {summary: "The isolated ports of {{ $labels.instance }} are open. Run `nodeguard status`."}
      - alert: NodeGuardDegraded
        expr: nodeguard_health{health="degraded"} == 1
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The node guard of {{ $labels.instance }} is degraded. Run `nodeguard status`."}
      - alert: NodeGuardConntrackFilling
        expr: nodeguard_conntrack_entries / nodeguard_conntrack_entries_limit >= 0.8 and nodeguard_conntrack_entries_limit > 0
        labels: {severity: critical}
        annotations: {summary: "The connection tracking table of {{ $labels.instance }} is almost full. A full table drops new connections. Run `nodeguard status`."}
      - alert: NodeGuardRolledBack
        expr: nodeguard_inbound_confirmation{state="rolled-back"} == 1
        labels: {severity: warning}
        annotations: {summary: "A firewall change on {{ $labels.instance }} was rolled back. Check the SSH sources, and apply again."}
      - alert: NodeGuardAuditing
        # The range keeps a reboot or a failed scrape from restarting the day.
        expr: last_over_time(nodeguard_inbound_mode{mode="audit"}[15m]) == 1
        for: 1d
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is still in audit mode, so unlisted ports are open. Run `provisioner status`."}
      - alert: NodeGuardConfigurationRejected
        expr: nodeguard_last_reload_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A changed node guard file is rejected. Run `nodeguard check`."}

  - name: gatehouse-provisioner
    rules:
      - alert: ClusterCertificateExpiring
        expr: gatehouse_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "A cluster certificate expires within 14 days. Run `provisioner apply`."}

  - name: gatehouse-broker
    rules:
      - alert: BrokerDown
        expr: up == 0 and on (job, instance) last_over_time(gatehouse_broker_build_info[1d])
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "Broker {{ $labels.instance }} cannot be scraped."}
      - alert: BrokerStoreUnavailable
        expr: gatehouse_broker_store_connected == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "The broker cannot use its store, and starts no task. The log has the cause."}
      - alert: BrokerClusterUnhealthy
        # Several brokers report the same clusters. The delay leaves time to replace a dead worker.
        expr: max by (cluster, tenant) (gatehouse_broker_cluster_healthy) == 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "A cluster is unhealthy. Run `provisioner fleet status {{ $labels.cluster }}`."}
      - alert: BrokerBackupOverdue
        expr: |
          max by (cluster, tenant) (
            time() - gatehouse_broker_cluster_last_backup_timestamp_seconds
              > on (job, instance) group_left () 2 * (gatehouse_broker_backup_interval_seconds > 0)
          )
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A cluster has no recent backup. Run `provisioner fleet status {{ $labels.cluster }}`."}
      - alert: PlatformBackupOverdue
        expr: min(time() - gatehouse_broker_offsite_backup_timestamp_seconds - gatehouse_broker_offsite_backup_max_age_seconds) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The platform has no recent backup on other storage. Run `provisioner platform status`."}
      - alert: BrokerReplicaBehind
        expr: min by (broker) (gatehouse_broker_replica_in_sync) == 0
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "The broker on {{ $labels.broker }} lacks backups, and cannot take over. Its log has the cause."}
      - alert: BrokerBackupDiskLow
        expr: gatehouse_broker_backup_disk_available_bytes <= 0.1 * gatehouse_broker_backup_disk_size_bytes
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "The backups' disk of {{ $labels.instance }} has less than 10% left for new backups. Free space, or enlarge it."}
      - alert: BrokerBackupDiskFull
        expr: gatehouse_broker_backup_disk_available_bytes == 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "The backups' disk of {{ $labels.instance }} is full, has no inodes or is read-only, so that broker cannot back up volumes."}
      - alert: BrokerPoolExhausted
        expr: max(gatehouse_broker_pool_hosts{state="free"}) == 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "The pool has no free host, so orders and replacements fail. Run `provisioner pool status`."}
      - alert: BrokerPoolHostsUnavailable
        expr: max(gatehouse_broker_pool_hosts{state="unavailable"}) > 0
        for: 24h
        labels: {severity: warning}
        annotations: {summary: "Hosts of the pool await reinstallation, and count against their last tenants' quotas. Run `provisioner pool status`."}
      - alert: BrokerClusterCertificateExpiring
        expr: min by (cluster, tenant) (gatehouse_broker_cluster_certificate_days) < 14
        labels: {severity: warning}
        annotations: {summary: "A certificate expires within 14 days. Run `provisioner fleet status {{ $labels.cluster }}`."}
      - alert: BrokerFleetUpgradeStopped
        expr: gatehouse_broker_fleet_upgrade_state{state="stopped"} == 1
        labels: {severity: warning}
        annotations: {summary: "A cluster's upgrade failed and stopped the fleet upgrade. Run `provisioner fleet status`."}
      - alert: BrokerNeedsAttention
        expr: gatehouse_broker_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A rollout of settings failed, or the broker's records are in doubt. Run `provisioner fleet status`."}
      - alert: BrokerCircuitBreakerOpen
        expr: gatehouse_broker_circuit_breaker_open == 1
        labels: {severity: critical}
        annotations: {summary: "Hosts of many clusters failed together, and are not replaced. Run `provisioner fleet status`."}
      - alert: BrokerPaused
        expr: gatehouse_broker_paused == 1
        for: 24h
        labels: {severity: warning}
        annotations: {summary: "No cluster is repaired or has its certificates renewed. Run `provisioner fleet resume`."}
      - alert: ComponentUnsupported
        expr: max by (component, version) (gatehouse_broker_clusters_with_advisory) > 0
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "Clusters run {{ $labels.component }} {{ $labels.version }}, which is out of support or has a known fault. Run `provisioner fleet status`."}
