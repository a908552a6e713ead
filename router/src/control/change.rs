//! Which changes of `router.yaml` a running process cannot make.

use config::router::RouterConfig;

/// Fields that differ from what the process was started with and take effect at its next start:
/// sockets, threads and the registry's parts are made once.
pub(super) fn needs_restart(started: &RouterConfig, now: &RouterConfig) -> Vec<&'static str> {
    let fields = [
        (
            "http.addresses",
            started.http.addresses != now.http.addresses,
        ),
        (
            "https.addresses",
            started.https.addresses != now.https.addresses,
        ),
        ("https.http3", started.https.http3 != now.https.http3),
        ("postgres.addresses", started.postgres != now.postgres),
        ("tcp", started.tcp != now.tcp),
        ("workers", started.workers != now.workers),
        ("admin", started.admin != now.admin),
        ("readiness", started.readiness != now.readiness),
        (
            "timeouts.client_keepalive",
            started.timeouts.client_keepalive != now.timeouts.client_keepalive,
        ),
        (
            "access_log_file",
            started.access_log_file != now.access_log_file,
        ),
        ("registry", started.registry != now.registry),
        ("acme", started.acme != now.acme),
        ("dns", started.dns != now.dns),
        ("state", started.state() != now.state()),
    ];
    fields
        .into_iter()
        .filter_map(|(field, differs)| differs.then_some(field))
        .collect()
}
