//! Endpoints with weights, and endpoints given by DNS name.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::address::Claim;
use harness::clients::any::Version;
use harness::edge::router::tool;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::wait;

use crate::every_protocol::{edge_for_all, fetch, for_every_protocol, get};

for_every_protocol! {
    weights_divide_the_requests,
    a_name_is_followed_by_ttl_and_keeps_its_last_good_addresses,
    a_name_that_does_not_resolve_yet_is_a_warning,
    the_last_good_addresses_survive_a_failing_a_query_and_a_restart,
}

const FAILING: &str = "router_endpoint_names_failing ";

fn route(edge: &Edge, endpoints: &str) {
    let text = format!(
        "tenant: acme\nupstreams: {{web: {{endpoints: [{endpoints}], check: {{}}}}}}\nroutes: [{{host: {HOST}, upstream: web}}]\n"
    );
    edge.routes("acme", &text).unwrap();
}

/// A DNS server that gives every name these addresses with a TTL of 1 s, or SERVFAIL if there are none of a type. It
/// stops when the list is dropped.
fn name_server(edge: &mut Edge, addresses: &[SocketAddr]) -> Arc<Mutex<Vec<SocketAddr>>> {
    edge.more = format!("name_servers: ['{}']\n", edge.port(5353));
    let socket = UdpSocket::bind(edge.port(5353)).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    let list = Arc::new(Mutex::new(addresses.to_vec()));
    let records = Arc::downgrade(&list);
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Some(records) = records.upgrade() {
            if let Ok((_, client)) = socket.recv_from(&mut query) {
                let response = respond(&query, &records.lock().unwrap());
                socket.send_to(&response, client).unwrap();
            }
        }
    });
    list
}

/// RFC 1035, section 4.1.
fn respond(query: &[u8], addresses: &[SocketAddr]) -> Vec<u8> {
    let end = 12 + query[12..].iter().position(|it| *it == 0).unwrap() + 5;
    let is_a = query[end - 3] == 1;
    let addresses = Vec::from_iter(addresses.iter().filter(|it| it.is_ipv4() == is_a));
    let code = if addresses.is_empty() { 2 } else { 0 };
    let head = [
        0x81,
        0x80 | code,
        0,
        1,
        0,
        addresses.len() as u8,
        0,
        0,
        0,
        0,
    ];
    let mut response = [&query[..2], &head, &query[12..end]].concat();
    for address in addresses {
        let octets = match address.ip() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        response.extend([
            0xc0,
            12,
            0,
            query[end - 3],
            0,
            1,
            0,
            0,
            0,
            1,
            0,
            octets.len() as u8,
        ]);
        response.extend(octets);
    }
    response
}

fn weights_divide_the_requests(version: Version) {
    let edge = edge_for_all("weights");
    let [light, heavy] = [9001, 9002].map(|it| Backend::answering(edge.port(it), OK).unwrap());
    route(
        &edge,
        &format!(
            "'{}', {{address: '{}', weight: 9}}",
            light.address(),
            heavy.address()
        ),
    );
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let mut send = |count| {
        for _ in 0..count {
            let response = client.exchange(get("/"));
            assert_eq!(response.unwrap().status(), 200);
        }
    };
    send(500);
    assert!(
        (20..90).contains(&light.count("GET")),
        "{}",
        light.count("GET")
    );
    heavy.cut();
    drop(heavy);
    send(20);
}

fn a_name_is_followed_by_ttl_and_keeps_its_last_good_addresses(version: Version) {
    let (mut edge, other) = (edge_for_all("names"), Claim::new().unwrap());
    let [old, new] =
        [edge.port(9001), other.port(9001)].map(|it| Backend::answering(it, OK).unwrap());
    let records = name_server(&mut edge, &[old.address()]);
    route(&edge, "'app.example.org:9001'");
    let router = edge.start().unwrap();
    assert_eq!(
        fetch(&edge, version, HOST).status(),
        200,
        "the first request"
    );
    let change_to = |addresses: &[SocketAddr]| {
        *records.lock().unwrap() = addresses.to_vec();
        let expected = addresses.iter().copied().collect();
        wait::until_true("new endpoints", || {
            assert_eq!(fetch(&edge, version, HOST).status(), 200);
            router.endpoints(HOST).unwrap() == expected
        })
        .unwrap();
    };
    change_to(&[old.address(), new.address()]);

    // The last good state of a broken file is followed too.
    edge.routes("acme", "tenant: [").unwrap();
    wait::until_true("the file to be rejected", || {
        router.admin("/readyz").unwrap().contains("acme.yaml")
    })
    .unwrap();
    change_to(&[new.address()]);

    records.lock().unwrap().clear();
    router.wait_for_metric(FAILING, 1).unwrap();
    let before = new.count("GET");
    assert_eq!(fetch(&edge, version, HOST).status(), 200);
    assert_eq!(new.count("GET"), before + 1);
    change_to(&[old.address()]);
    router.wait_for_metric(FAILING, 0).unwrap();
}

fn a_name_that_does_not_resolve_yet_is_a_warning(version: Version) {
    let mut edge = edge_for_all("names-late");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let records = name_server(&mut edge, &[]);
    route(&edge, "'app.example.org:9001'");
    let _router = edge.start().unwrap();
    let checked = tool(&["check", "--config", "router.yaml"])
        .unwrap()
        .folder(edge.folder())
        .run()
        .unwrap();
    assert!(
        checked.status.success() && checked.stderr.contains("cannot resolve app.example.org"),
        "{checked:?}"
    );
    assert_eq!(fetch(&edge, version, HOST).status(), 503);
    records.lock().unwrap().push(backend.address());
    wait::until_true("200", || fetch(&edge, version, HOST).status() == 200).unwrap();
}

fn the_last_good_addresses_survive_a_failing_a_query_and_a_restart(version: Version) {
    let mut edge = edge_for_all("names-saved");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let records = name_server(&mut edge, &[]);
    route(&edge, "'app.example.org:9001'");
    let router = edge.start().unwrap();
    records.lock().unwrap().push(backend.address());
    wait::until_true("200", || fetch(&edge, version, HOST).status() == 200).unwrap();
    *records.lock().unwrap() = vec!["[::1]:9001".parse().unwrap()];
    router.wait_for_metric(FAILING, 1).unwrap();
    assert!(
        router
            .admin("/status/problems")
            .unwrap()
            .contains("DNS lookup failed")
    );
    drop(router);
    let _router = edge.start().unwrap();
    assert_eq!(fetch(&edge, version, HOST).status(), 200);
}
