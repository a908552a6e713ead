//! The records that the releases after 82a4f51 stored (`tests/released`): in the embedded store, in etcd and as last known routes.

use harness::folder::Folder;
use harness::released::{self, read_whole};
use registry::acme::{self, EncryptionKeys};
use registry::change::represent;
use registry::client_cas::ClientCas;
use registry::keys::Key;
use registry::last_known::LastKnown;
use registry::record::{Instance, Limits, ReleasedPort, RouteSource, TicketSecrets, Token, Zone};
use registry::store::{Embedded, KeyValue, Listing, Revision, Store};
use registry::view::View;
use serde_json::{Value, json};

async fn embedded(commit: &str) -> Listing {
    let state = Folder::new("released").unwrap();
    released::copy(commit, "registry/registry.redb", state.path()).unwrap();
    Store::Embedded(Embedded::open(state.path()).await.unwrap())
        .list()
        .await
        .unwrap()
}

fn last_known(commit: &str) -> Listing {
    let state = Folder::new("released").unwrap();
    released::copy(commit, "registry/last-known-routes.jsonl", state.path()).unwrap();
    LastKnown::new(state.path()).load().unwrap()
}

fn etcd(commit: &str, name: &str) -> Listing {
    let mut records = released::etcd_records(commit, name, "/gatehouse/").unwrap();
    // The store keeps this key to itself.
    records.remove("compaction");
    let revision = Revision(1);
    let entries = records.into_iter().map(|(key, value)| KeyValue {
        key,
        value: value.into(),
        created: revision,
        modified: revision,
        lease: None,
    });
    Listing {
        revision,
        entries: entries.collect(),
    }
}

async fn stores(commit: &str) -> [Listing; 2] {
    [embedded(commit).await, etcd(commit, "registry/etcd.json")]
}

/// Every value of the stored route must be written again, under the name that it has in the newest format.
fn assert_route_is_whole(key: &str, stored: &Value) {
    let mut current = json!({"format": 4});
    for (name, value) in stored.as_object().unwrap() {
        match name.as_str() {
            "format" => {}
            "endpoints" | "mutual_tls_endpoints" => current["restricted_endpoints"] = value.clone(),
            "allow" if stored["format"] != 4 => current["policy"]["allow"] = value.clone(),
            _ => current[name] = value.clone(),
        }
    }
    let written = json!(serde_json::from_value::<RouteSource>(stored.clone()).unwrap());
    released::assert_kept(key, &current, &written);
}

/// Reads each record whole, and checks that the view has this many routes and at least the `expected` values.
fn check(listing: Listing, route_count: usize, expected: &Value) {
    for KeyValue { key, value, .. } in &listing.entries {
        let stored = &serde_json::from_slice(value).unwrap_or_default();
        match Key::parse(key).expect(key) {
            Key::Route { .. } => assert_route_is_whole(key, stored),
            Key::Instance { .. } => _ = read_whole::<Instance>(key, stored),
            Key::Zone { .. } => _ = read_whole::<Zone>(key, stored),
            Key::ReleasedPort(_) => _ = read_whole::<ReleasedPort>(key, stored),
            Key::Limits(_) => _ = read_whole::<Limits>(key, stored),
            Key::Token(_) => _ = read_whole::<Token>(key, stored),
            Key::TicketSecrets => _ = read_whole::<TicketSecrets>(key, stored),
            // ACME and the client CA have tests of their own, and the other keys are markers.
            _ => {}
        }
    }
    let view = View::of(listing);
    assert_eq!(Vec::from_iter(view.unreadable()), []);
    assert_eq!(view.routes().count(), route_count);
    let mut shown = json!({});
    for host in view.hosts_after(None, None) {
        shown[format!("route {host}")] = json!(represent(host, view.sources(host)));
    }
    for (tenant, pattern, zone) in view.zones_after(None, None) {
        shown[format!("zone {tenant} {pattern}")] = json!(zone.record);
    }
    for (tenant, limits) in view.limits() {
        shown[format!("limits {tenant}")] = json!(limits);
    }
    released::assert_kept("view", expected, &shown);
}

async fn check_every_copy(commit: &str, route_count: usize, expected: Value) {
    for listing in stores(commit).await.into_iter().chain([last_known(commit)]) {
        check(listing, route_count, &expected);
    }
}

#[tokio::test]
async fn health_checks_and_shared_routes_of_370a32f() {
    let expected = json!({
        "route h2.acme.example.org": {"protocol": "http2", "endpoints": ["10.0.7.32:8443", "[fd00:7::32]:8443"]},
        "route shop.acme.example.org": {"check": {"path": "/healthz", "interval": 7}},
        "route *.globex.example.org": {"tenant": "globex", "shared": true},
    });
    for listing in [embedded("370a32f").await, last_known("370a32f")] {
        check(listing, 6, &expected);
    }
}

#[tokio::test]
async fn limits_and_restricted_routes_of_43e6068() {
    let expected = json!({
        "route admin.k8s.example.org": {"allow": ["127.0.0.8/29", "2001:db8::/32"], "endpoints": ["127.0.0.1:8000"]},
        "route db.k8s.example.org": {"allow": ["127.0.0.9"], "passthrough": true, "proxy_protocol": true},
        "limits acme": {"per_tenant": {"connections": 101}, "per_upstream": {"requests_per_second": 1006}},
    });
    check_every_copy("43e6068", 5, expected).await;
}

#[tokio::test]
async fn acme_records_of_43e6068_are_decrypted() {
    let keys = std::fs::read(released::file("43e6068", "registry/encryption.key")).unwrap();
    let keys = EncryptionKeys::parse(&keys).unwrap();
    for listing in stores("43e6068").await {
        let mut found = Vec::new();
        for KeyValue { key, value, .. } in &listing.entries {
            let stored = &serde_json::from_slice(value).unwrap_or_default();
            match Vec::from_iter(key.split('/'))[..] {
                ["acme", "account", _] => {
                    let account: acme::Account = read_whole(key, stored);
                    keys.open(acme::REGISTRATION, &account.key).unwrap();
                    found.push(account.url);
                }
                ["acme", "name", _, name] => {
                    let certificate = read_whole::<acme::Name>(key, stored).certificate.unwrap();
                    keys.open(name, &certificate.key).unwrap();
                    found.push(format!("{name} until {}", certificate.not_after));
                }
                ["acme", ..] => _ = read_whole::<acme::Budget>(key, stored),
                _ => {}
            }
        }
        assert_eq!(
            found,
            [
                "https://localhost:14000/my-account/13f9b739167e60ec",
                "*.k8s.example.org until 4636600106",
                "shop.acme.example.org until 4636600109",
            ]
        );
    }
}

#[tokio::test]
async fn mutual_tls_and_route_options_of_9c1b885() {
    let expected = json!({
        "route mutual.k8s.example.org": {"endpoints": ["127.0.0.1:8001"], "sources": [{"tls": {"client_certificate": true}}]},
        "route both.k8s.example.org": {"allow": null, "deny": ["127.0.0.66"]},
        "route shop.k8s.example.org": {"allow": ["127.0.0.0/24"], "client_connections": 20},
    });
    check_every_copy("9c1b885", 4, expected).await;
    let state = Folder::new("released").unwrap();
    released::copy("9c1b885", "registry/client-ca.jsonl", state.path()).unwrap();
    let client_cas = ClientCas::default();
    client_cas.load(state.path());
    assert_eq!(client_cas.newest().unwrap().id(), "e655bd3b0c43ec0e");
}

#[tokio::test]
async fn zone_options_and_port_leases_of_23652c31() {
    let expected = json!({
        "route tcp:20000": {"tenant": "acme", "passthrough": true, "endpoints": ["127.0.0.1:8001"]},
        "route slow.acme.example.org": {"client_request_burst": 3},
        "zone acme tcp:20000": {"options": {"client_connections": 50, "deny": ["127.0.0.66"]}},
        "zone globex *.globex.example.org": {"options": {"allow": ["198.51.100.0/24"]}},
    });
    check_every_copy("23652c31", 5, expected).await;
    for listing in stores("23652c31").await {
        assert!(
            listing
                .entries
                .iter()
                .any(|entry| entry.key == registry::keys::released_port(20001))
        );
    }
    let load_balancer = json!({
        "route tcp:20000": {"endpoints": ["10.77.0.8:10272"], "proxy_protocol": true},
        "zone kz0v594xkq tcp:20000": {"addresses": ["10.77.0.8"]},
    });
    check(etcd("23652c31", "platform/etcd.json"), 1, &load_balancer);
}
