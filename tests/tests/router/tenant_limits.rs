//! Limits per tenant and per upstream: one tenant's load stays its own problem.

use std::time::Instant;

use harness::ca::KeyKind;
use harness::clients::any::Version;
use harness::clients::blocking::Download;
use harness::clients::http1::{Connection, Response};
use harness::edge::upgradable::Upgradable;
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;
use harness::wait;

use crate::every_protocol::{self, fetch, for_every_protocol, for_multiplexed_protocols};

for_every_protocol! {
    a_hung_backend_cannot_take_every_client_connection,
    limits_on_requests_and_connections_are_exact_over_all_workers,
    http2_connections_count_while_they_carry_a_request,
    requests_over_the_rate_get_429,
    only_the_operator_raises_a_limit,
    a_watch_does_not_keep_an_old_snapshot,
    an_upstreams_requests_stay_counted_when_its_endpoints_change,
    traffic_is_counted_by_tenant_over_all_workers,
    requests_of_the_old_process_stay_counted_after_an_upgrade,
    an_upgrade_grants_no_new_burst,
}

for_multiplexed_protocols! {
    a_hung_backend_cannot_take_every_file_descriptor,
}

/// A second upstream of the tenant that owns [`HOST`].
const SIBLING: &str = "api.acme.example.org";
/// A host of another tenant.
const NEIGHBOUR: &str = "www.globex.example.org";

/// Two tenants. `tenant` and `upstream` are more fields for acme's route file and for the upstream of [`HOST`].
fn two_tenants(label: &str, tenant: &str, upstream: &str) -> (Edge, Backend) {
    let mut edge = Edge::new(label).unwrap();
    edge.http3 = true;
    edge.certificate("all", &[HOST, SIBLING, NEIGHBOUR], KeyKind::Ecdsa)
        .unwrap();
    let backend = Backend::hanging(edge.port(9001)).unwrap();
    write_acme(&edge, 9001, tenant, upstream);
    let globex = format!(
        "tenant: globex\nupstreams: {{web: {{endpoints: ['{}']}}}}\nroutes: [{{host: {NEIGHBOUR}, upstream: web}}]\n",
        backend.address()
    );
    edge.routes("globex", &globex).unwrap();
    (edge, backend)
}

fn write_acme(edge: &Edge, port: u16, tenant: &str, upstream: &str) {
    let (shop, api) = (edge.port(port), edge.port(9001));
    let text = format!(
        "tenant: acme\n{tenant}\nupstreams:\n  shop: {{endpoints: ['{shop}'], {upstream}}}\n  api: {{endpoints: ['{api}']}}\n\
         routes: [{{host: {HOST}, upstream: shop}}, {{host: {SIBLING}, upstream: api}}]\n"
    );
    edge.routes("acme", &text).unwrap();
}

pub(crate) fn send(edge: &Edge, host: &str, path: &str) -> Connection {
    let mut client = edge.connect(host).unwrap();
    client
        .send(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n"))
        .unwrap();
    client
}

pub(crate) fn get(edge: &Edge, host: &str) -> Response {
    send(edge, host, "/").response("GET").unwrap()
}

/// Opens a watch. `Err` has the head of the response that rejected it.
pub(crate) fn watch(edge: &Edge, host: &str) -> Result<Connection, String> {
    let mut client = send(edge, host, "/watch");
    let head = String::from_utf8(client.take_through(b"\r\n\r\n").unwrap()).unwrap();
    if head.starts_with("HTTP/1.1 200") {
        Ok(client)
    } else {
        Err(head)
    }
}

/// Opens a watch of [`HOST`], unless it is rejected.
fn hold(edge: &Edge, version: Version) -> Option<Download> {
    let client = edge.client(version, HOST).unwrap();
    let response = client.download(&format!("https://{HOST}/watch")).unwrap();
    (response.status() == 200).then(|| response.into_body())
}

fn limited(limit: &str) -> String {
    format!("router_tenant_limited_total{{tenant=\"acme\",limit=\"{limit}\"}}")
}

fn a_hung_backend_cannot_take_every_file_descriptor(version: Version) {
    let (edge, backend) = two_tenants("limit-descriptors", "", "");
    let router = edge.start_under(&["prlimit", "--nofile=300"]).unwrap();
    let mut clients = [(); 3].map(|()| edge.client(version, HOST).unwrap());
    let mut watches = Vec::new();
    for client in &mut clients {
        for _ in 0..100 {
            let request = every_protocol::get("/watch");
            watches.push(client.start(request).unwrap().head().unwrap());
        }
    }
    let last = watches.last().unwrap();
    assert_eq!(last.status(), 503);
    assert_eq!(last.headers()["retry-after"], "1");
    assert_eq!(get(&edge, NEIGHBOUR).status, 200);
    let rejected = router.metric(&limited("tenant-connection-share")).unwrap();
    assert_eq!(rejected, 300 - backend.count("GET /watch") as u64);
    drop(watches);
    wait::until_true("the tenant to be served again", || {
        get(&edge, HOST).status == 200
    })
    .unwrap();
}

fn a_hung_backend_cannot_take_every_client_connection(version: Version) {
    let (mut edge, _backend) = two_tenants("limit-clients", "", "");
    edge.more = "limits: {connections: 20}\n".into();
    let router = edge.start().unwrap();
    let watches: Vec<_> = (0..15).filter_map(|_| hold(&edge, version)).collect();
    assert_eq!(watches.len(), 10);
    assert_eq!(fetch(&edge, version, NEIGHBOUR).status(), 200);
    assert_eq!(router.metric(&limited("tenant-request-share")).unwrap(), 5);
    router
        .wait_for_log(&["WARN", "over a limit", "acme"])
        .unwrap();
}

fn limits_on_requests_and_connections_are_exact_over_all_workers(version: Version) {
    for (field, name) in [("requests", "request"), ("connections", "connection")] {
        let limits = format!("limits: {{{field}: 4}}");
        for (level, tenant, upstream, sibling) in [
            ("tenant", &*limits, "", 503),
            ("upstream", "", &*limits, 200),
        ] {
            let (mut edge, _backend) = two_tenants("limit-exact", tenant, upstream);
            edge.workers = 3;
            let router = edge.start().unwrap();
            let mut watches: Vec<_> = (0..4).map(|_| hold(&edge, version).unwrap()).collect();
            let rejected = fetch(&edge, version, HOST);
            assert_eq!(
                (
                    rejected.status().as_u16(),
                    rejected.headers()["retry-after"].as_bytes()
                ),
                (503, &b"1"[..])
            );
            let limit = format!("{level}-{name}-limit");
            assert_eq!(router.metric(&limited(&limit)).unwrap(), 1, "{limit}");
            router.wait_for_log(&["access", &limit, "acme"]).unwrap();
            assert_eq!(fetch(&edge, version, SIBLING).status(), sibling, "{limit}");
            assert_eq!(fetch(&edge, version, NEIGHBOUR).status(), 200, "{limit}");
            watches.pop();
            wait::until_true("the slot to be free", || {
                fetch(&edge, version, HOST).status() == 200
            })
            .unwrap();
        }
    }
}

fn http2_connections_count_while_they_carry_a_request(version: Version) {
    let (edge, _backend) = two_tenants("limit-http2", "", "");
    let _http2 = Http2Backend::start(edge.port(9002), 2, |request, mut respond| async move {
        let is_watch = request.uri().path() == "/watch";
        let mut body = respond.send_response(http::Response::new(()), !is_watch)?;
        if is_watch {
            std::future::poll_fn(|cx| body.poll_reset(cx)).await?;
        }
        Ok(())
    })
    .unwrap();
    write_acme(&edge, 9002, "", "protocol: http2, limits: {connections: 2}");
    let router = edge.start().unwrap();
    for round in 1..=2 {
        let watches: Vec<_> = (0..5).filter_map(|_| hold(&edge, version)).collect();
        assert_eq!(watches.len(), 4);
        assert_eq!(
            router
                .metric(&limited("upstream-connection-limit"))
                .unwrap(),
            round
        );
        drop(watches);
        router
            .wait_for_metric("router_requests_total{", 5 * round)
            .unwrap();
    }
}

fn requests_over_the_rate_get_429(version: Version) {
    let limits = "limits: {requests_per_second: 3}";
    for (limit, tenant, upstream) in [
        ("tenant-rate-limit", limits, ""),
        ("upstream-rate-limit", "", limits),
    ] {
        let (edge, backend) = two_tenants("limit-rate", tenant, upstream);
        let router = edge.start().unwrap();
        let started = Instant::now();
        let mut client = edge.client(version, HOST).unwrap();
        let rejected = wait::until("a rejection", wait::PATIENCE, || {
            Some(client.get(&format!("https://{HOST}/")).unwrap()).filter(|it| it.status() != 200)
        })
        .unwrap();
        assert_eq!(
            (
                rejected.status().as_u16(),
                rejected.headers()["retry-after"].as_bytes()
            ),
            (429, &b"1"[..])
        );
        let allowed = 3..=3 * (started.elapsed().as_secs() as usize + 2);
        assert!(allowed.contains(&backend.count("GET / ")));
        assert_eq!(router.metric(&limited(limit)).unwrap(), 1);
        assert_eq!(fetch(&edge, version, NEIGHBOUR).status(), 200);
        wait::until_true("the rate to refill", || {
            fetch(&edge, version, HOST).status() == 200
        })
        .unwrap();
    }
}

fn only_the_operator_raises_a_limit(version: Version) {
    let (mut edge, _backend) = two_tenants("limit-operator", "limits: {requests: 100}", "");
    edge.more = "limits: {per_tenant: {requests: 1}}\n".into();
    let router = edge.start().unwrap();
    let _first = hold(&edge, version).unwrap();
    assert_eq!(fetch(&edge, version, HOST).status(), 503);
    edge.more =
        "limits: {per_tenant: {requests: 1}, tenants: {acme: {per_tenant: {requests: 2}}}}\n"
            .into();
    edge.write_settings().unwrap();
    router
        .wait_for_metric("router_snapshot_generation ", 2)
        .unwrap();
    let _second = hold(&edge, version).unwrap();
    assert_eq!(fetch(&edge, version, HOST).status(), 503);
}

fn a_watch_does_not_keep_an_old_snapshot(version: Version) {
    let (edge, _backend) = two_tenants("limit-snapshots", "", "");
    let router = edge.start().unwrap();
    let _watch = hold(&edge, version).unwrap();
    write_acme(&edge, 9002, "", "");
    for (metric, value) in [
        ("router_snapshot_generation ", 2),
        ("router_snapshots_retained ", 0),
        (
            "router_tenant_upstream_connections_open{tenant=\"acme\"}",
            1,
        ),
    ] {
        router.wait_for_metric(metric, value).unwrap();
    }
}

fn an_upstreams_requests_stay_counted_when_its_endpoints_change(version: Version) {
    let (edge, _backend) = two_tenants("limit-reload", "", "limits: {requests: 1}");
    let _next = Backend::hanging(edge.port(9002)).unwrap();
    let router = edge.start().unwrap();
    let held = hold(&edge, version).unwrap();
    write_acme(&edge, 9002, "", "limits: {requests: 1}");
    router
        .wait_for_metric("router_snapshot_generation ", 2)
        .unwrap();
    assert_eq!(fetch(&edge, version, HOST).status(), 503);
    drop(held);
    wait::until_true("the slot to be free", || {
        fetch(&edge, version, HOST).status() == 200
    })
    .unwrap();
}

fn traffic_is_counted_by_tenant_over_all_workers(version: Version) {
    let (mut edge, _backend) = two_tenants("traffic", "", "");
    let _broken = Backend::answering(
        edge.port(9002),
        "HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n",
    )
    .unwrap();
    write_acme(&edge, 9002, "", "");
    edge.workers = 3;
    let router = edge.start().unwrap();
    for host in [HOST, NEIGHBOUR, NEIGHBOUR].repeat(5) {
        fetch(&edge, version, host);
    }
    for (sample, count) in [
        (r#"requests_total{tenant="acme",status="5xx"}"#, 5),
        (r#"bytes_total{tenant="globex",direction="sent"}"#, 20),
        (r#"request_duration_seconds_count{tenant="globex"}"#, 10),
    ] {
        router
            .wait_for_metric(&format!("router_tenant_{sample}"), count)
            .unwrap();
    }
    let first = |table| {
        serde_json::from_str::<serde_json::Value>(&router.admin(table).unwrap()).unwrap()["rows"][0]
            .take()
    };
    assert_eq!(first("/status/tenants")["name"], "globex");
    assert_eq!(first("/status/tenants?failing=true")["name"], "acme");
    assert_eq!(first("/status/routes?failing=true")["state"], "failing");
}

fn requests_of_the_old_process_stay_counted_after_an_upgrade(version: Version) {
    let limit = "limits: {requests: 2}";
    for (tenant, upstream) in [(limit, ""), ("", limit)] {
        let (mut edge, _backend) = two_tenants("limit-upgrade", tenant, upstream);
        edge.more = "timeouts: {drain: 10m}\n".into();
        let mut router = Upgradable::start(&edge).unwrap();
        let old = [(); 2].map(|()| hold(&edge, version).unwrap());
        router.upgrade().unwrap();
        let mut new = Vec::new();
        for request in old {
            for _ in 0..5 {
                assert_eq!(
                    [HOST, NEIGHBOUR].map(|it| fetch(&edge, version, it).status()),
                    [503, 200]
                );
            }
            drop(request);
            new.push(wait::until("a free slot", wait::PATIENCE, || hold(&edge, version)).unwrap());
        }
    }
}

fn an_upgrade_grants_no_new_burst(version: Version) {
    let (edge, _backend) = two_tenants("rate-upgrade", "limits: {requests_per_second: 10}", "");
    let mut router = Upgradable::start(&edge).unwrap();
    let burst = || {
        (0..15)
            .filter(|_| fetch(&edge, version, HOST).status() == 200)
            .count()
    };
    let (start, before) = (Instant::now(), burst());
    router.upgrade().unwrap();
    let served = before + burst();
    // The old process may still accept one, with its own copy of the bucket.
    assert!(
        served as u128 <= 11 + start.elapsed().as_millis() / 100,
        "{served}"
    );
}
