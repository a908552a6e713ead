//! The router of an edge host.

use std::collections::BTreeSet;

use agent::component::{Authority, Component, File, Probe};
use agent::{layout, sha256};
use config::cluster::Host;
use config::platform::PlatformDns;
use config::platform::secrets_serial::LINE_PREFIX;
use config::ports;
use serde_json::{Value, json};

use super::{
    BROKER_PORT, Platform, REGISTRY_PORT, REGISTRY_TLS, ROUTER_ADMIN, ROUTER_UNIT, ROUTER_USER,
    ROUTES, STORE_TLS, etcd_endpoints, etcd_store, merged, secret, trusted_cas,
};
use crate::model::render::{at, authority, empty, item, live, unit, unit_file, yaml};

/// The routers' user and role in etcd, which has only the route registry's keys.
pub(crate) const REGISTRY_ETCD_USER: &str = "gatehouse-router";
const OPERATORS: &str = "/etc/gatehouse/secrets/operators.tokens";
/// What the router's QUIC sockets ask for. With Debian's default of 208 KiB, a burst of packets overflows them.
const UDP_BUFFERS: &str = "-net.core.rmem_max = 4194304\n-net.core.wmem_max = 4194304\n";
const ACME_KEY: &str = "/etc/gatehouse/secrets/acme.key";

/// A running router reloads its files. Where that is not enough it gets a binary upgrade, which closes no listener and fails safely.
pub(super) fn component(platform: &Platform, host: &Host) -> Component {
    let record = &platform.record;
    let line = |name: &str, token: &str| {
        let mut parts = token.split('_').skip(1);
        let id = parts.next().unwrap_or_default();
        format!(
            "{name} {id} {}\n",
            sha256::of(parts.next().unwrap_or_default())
        )
    };
    let mut operators = line("platform", &record.operator_token);
    for (index, token) in record.rotation.former_tokens.iter().enumerate() {
        operators += &line(&format!("former-{index}"), token);
    }
    if record.secrets_serial > 0 {
        operators += &format!("{LINE_PREFIX}{}\n", record.secrets_serial);
    }
    let acme_keys = std::iter::once(&record.acme_key).chain(&record.rotation.next_acme_key);
    let acme_keys = Vec::from_iter(acme_keys.map(String::as_str)).join("\n");
    let mut files = vec![
        File {
            live: true,
            ..item("router")
        },
        secret(
            "/etc/gatehouse/router.yaml",
            config(platform, host),
            ROUTER_USER,
        ),
        secret(OPERATORS, operators, ROUTER_USER),
        secret(ACME_KEY, acme_keys, ROUTER_USER),
        live(
            "/etc/modules-load.d/gatehouse-router.conf",
            include_str!("../../../../router/systemd/gatehouse-router.modules.conf"),
        ),
        unit_file(
            ROUTER_UNIT,
            unit::ours(include_str!(
                "../../../../router/systemd/gatehouse-router.service"
            )),
        ),
    ];
    let has_http3 = platform.source.spec.router.value.https.http3;
    // The file sorts early, so that the operator's own settings win.
    files.extend(has_http3.then(|| live("/etc/sysctl.d/10-gatehouse-router.conf", UDP_BUFFERS)));
    files.extend(trusted_cas().map(|it| File { live: true, ..it }));
    files.extend(platform.uploads("router", ROUTER_USER));
    let upgrade = r#"! systemctl is-active --quiet "$0" || "$1" upgrade --if-needed --pid "$(systemctl show --value --property=MainPID "$0")""#;
    Component {
        files,
        prunes: Some("/etc/gatehouse/files/router"),
        commands: vec![
            // A router works without the module, and with small buffers.
            ["sh", "-c", "modprobe tcp_bbr; /lib/systemd/systemd-sysctl --prefix=/net/core/rmem_max --prefix=/net/core/wmem_max; true"]
                .map(str::to_owned)
                .into(),
            ["sh", "-c", upgrade, ROUTER_UNIT, &layout::program("router")]
                .map(str::to_owned)
                .into(),
        ],
        unit: Some(ROUTER_UNIT),
        ready: Some(Probe::Get {
            url: format!("http://{ROUTER_ADMIN}/readyz"),
            ca: None,
            identity: None,
        }),
        interrupts: Some("new connections to this router"),
        ..empty("router")
    }
}

fn config(platform: &Platform, host: &Host) -> String {
    let spec = &platform.source.spec;
    let api = json!({
        "addresses": [at(host.address, REGISTRY_PORT)],
        "certificate": format!("{REGISTRY_TLS}.crt"),
        "key": format!("{REGISTRY_TLS}.key"),
        "operators": OPERATORS,
    });
    let mut config = merged(
        &spec.router.fields,
        json!({"routes": [ROUTES], "admin": ROUTER_ADMIN, "registry": {"store": store(platform), "api": api}}),
    );
    if let Some(acme) = &spec.acme {
        let mut generated = json!({"encryption_key": ACME_KEY});
        if acme.value.dns.is_some() || spec.served_dns().is_some() {
            generated["dns"] = json!({"names": [format!("*.{}", spec.edge.dns.zone)]});
        }
        config["acme"] = merged(&acme.fields, generated);
    }
    if let Some(dns) = spec.served_dns() {
        config["dns"] = served_zone(platform, dns, host);
    }
    yaml::document(&config)
}

/// No client is sent to a router that the clusters may reject: a new one, or that of a host that was left out of a change.
fn served_zone(platform: &Platform, dns: &PlatformDns, host: &Host) -> Value {
    let spec = &platform.source.spec;
    let mut own = BTreeSet::from([host.address]);
    own.extend(spec.public_addresses(host));
    own.extend(
        spec.edge
            .firewall
            .extra_addresses
            .get(&host.name)
            .into_iter()
            .flatten(),
    );
    let routers = spec
        .routers
        .iter()
        .zip(spec.name_servers())
        .map(|(host, router)| {
            json!({
                "name_server": router.name_server.as_str(),
                "addresses": router.addresses,
                "check": router.check,
                "enabled": platform.is_present(&host.name) && platform.is_open_to_clients(host),
            })
        });
    let mut zone = json!({
        "zone": spec.edge.dns.zone.as_str(),
        "addresses": Vec::from_iter(own.into_iter().map(|address| at(address, ports::DNS))),
        "routers": Vec::from_iter(routers),
        "ttl": format!("{}s", dns.ttl.as_secs()),
    });
    if !dns.records.is_empty() {
        zone["records"] = json!(dns.records);
    }
    zone
}

fn store(platform: &Platform) -> Value {
    if !platform.has_etcd {
        return json!("embedded");
    }
    let mut store = etcd_store(&etcd_endpoints(platform), STORE_TLS);
    if platform.has_etcd {
        // Only etcd's root may, so the brokers do.
        store["etcd"]["compaction"] = 0.into();
    }
    store
}

pub(super) fn store_config(platform: &Platform) -> String {
    config_with(&store(platform))
}

/// As [`STORE_CONFIG`](super::STORE_CONFIG), for another etcd that has the same certificates.
pub(crate) fn etcd_config(endpoint: &str) -> String {
    config_with(&etcd_store(&[endpoint.to_owned()], STORE_TLS))
}

fn config_with(store: &Value) -> String {
    yaml::document(
        &json!({"routes": [], "certificates": {"directory": "unused"}, "registry": {"store": store}}),
    )
}

/// The broker limits connections by source, and sees only the routers. So they limit each client.
pub(super) fn broker_route(platform: &Platform) -> Component {
    let brokers = platform
        .brokers()
        .filter(|it| platform.is_present(&it.name));
    let mut endpoints = Vec::from_iter(brokers.map(|it| at(it.address, BROKER_PORT)));
    endpoints.sort();
    let route = json!({
        "tenant": "platform",
        "upstreams": {"broker": {
            "endpoints": endpoints,
            "tls": {"server_name": "localhost", "ca": authority(Authority::Cluster)},
        }},
        "routes": [{"host": format!("broker.{}", platform.source.spec.edge.dns.zone), "upstream": "broker", "client_connections": 32}],
    });
    Component {
        files: vec![live(
            format!("{ROUTES}/broker.yaml"),
            yaml::document(&route),
        )],
        ..empty("broker route")
    }
}
