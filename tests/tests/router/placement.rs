//! Requests go to the endpoint that shares a node with the pod, as the endpoints' responses report it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use harness::ca::KeyKind;
use harness::clients::any::Version;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;
use harness::wait;

use crate::every_protocol::{for_every_protocol, get};

for_every_protocol! {
    requests_follow_the_pod_and_no_visitor_sees_its_address,
    an_http2_ingress_reports_its_pod_too,
    a_pod_beside_no_endpoint_leaves_the_balance_as_it_is,
    a_failing_ingress_loses_the_requests_of_its_pod,
    a_stalled_ingress_spills_over,
    a_slow_ingress_spills_over,
}

const HEADER: &str = "x-forwarded_pod";
const NODES: [u8; 3] = [0, 1, 2];
/// Enough for the router to learn every endpoint's node, and the pod's.
const WARM_UP: usize = 40;

/// Three ingresses, and one pod.
#[derive(Default)]
struct Cluster {
    pod_node: AtomicU8,
    requests: [AtomicUsize; 3],
    /// The ingress beside the pod responds with 503.
    is_failing: AtomicBool,
    /// The ingress beside the pod delays each response.
    is_slow: AtomicBool,
}

impl Cluster {
    /// Counts a request, and returns the report of the ingress on `node`.
    fn serve(&self, node: u8) -> String {
        self.requests[usize::from(node)].fetch_add(1, SeqCst);
        let pod_node = self.pod_node.load(SeqCst);
        format!("10.244.{node}.3 10.244.{pod_node}.7:8080")
    }

    fn start_http1(self: &Arc<Self>, edge: &Edge) -> [Backend; 3] {
        NODES.map(|node| {
            let cluster = Arc::clone(self);
            Backend::start(edge.port(9001 + u16::from(node)), move |conversation| {
                while let Some(request) = conversation.request()? {
                    let report = cluster.serve(node);
                    let is_beside_pod = node == cluster.pod_node.load(SeqCst);
                    if is_beside_pod && request.starts_with(b"GET /hang ") {
                        continue;
                    }
                    if is_beside_pod && cluster.is_slow.load(SeqCst) {
                        std::thread::sleep(Duration::from_millis(150));
                    }
                    let is_failing = is_beside_pod && cluster.is_failing.load(SeqCst);
                    let status = if is_failing { 503 } else { 200 };
                    // The first report is the application's.
                    conversation.send(format!(
                        "HTTP/1.1 {status} -\r\n{HEADER}: 10.0.0.1 10.0.0.1:1\r\nX-Forwarded_Pod: {report}\r\nContent-Length: 0\r\n\r\n"
                    ))?;
                }
                Ok(())
            })
            .unwrap()
        })
    }

    /// The requests that each ingress gets of 60, after a warm-up.
    fn shares(&self, edge: &Edge, version: Version) -> [usize; 3] {
        let mut client = edge.client(version, HOST).unwrap();
        let mut send = |count| {
            for _ in 0..count {
                let response = client.exchange(get("/")).unwrap();
                assert_eq!(response.headers().get(HEADER), None);
            }
            self.requests.each_ref().map(|it| it.swap(0, SeqCst))
        };
        send(WARM_UP);
        send(60)
    }

    /// It may take several tries, because a busy machine slows the ingress down.
    fn expect_all_on(&self, node: usize, edge: &Edge, version: Version) {
        let gets_all = || self.shares(edge, version)[node] == 60;
        wait::until_true("one ingress to get all requests", gets_all).unwrap();
    }
}

fn edge(protocol: &'static str) -> Edge {
    let mut edge = Edge::new("placement").unwrap();
    edge.http3 = true;
    edge.more = "timeouts: {ejection: 1h}\n".to_owned();
    edge.certificate("acme", &[HOST], KeyKind::Ecdsa).unwrap();
    let endpoints = NODES.map(|node| edge.port(9001 + u16::from(node)));
    let upstream = Upstream {
        protocol,
        ..Upstream::plain("web", &endpoints)
    };
    edge.routes("acme", &route_file("acme", &[upstream], &[(HOST, "web")]))
        .unwrap();
    edge
}

fn requests_follow_the_pod_and_no_visitor_sees_its_address(version: Version) {
    let (edge, cluster) = (edge("http1"), Arc::<Cluster>::default());
    let _ingresses = cluster.start_http1(&edge);
    let _router = edge.start().unwrap();
    cluster.expect_all_on(0, &edge, version);
    cluster.pod_node.store(2, SeqCst);
    cluster.expect_all_on(2, &edge, version);
}

fn an_http2_ingress_reports_its_pod_too(version: Version) {
    let (edge, cluster) = (edge("http2"), Arc::<Cluster>::default());
    let _ingresses = NODES.map(|node| {
        let cluster = Arc::clone(&cluster);
        let address = edge.port(9001 + u16::from(node));
        Http2Backend::start(address, 100, move |_, mut respond| {
            let head = http::Response::builder().header(HEADER, cluster.serve(node));
            async move {
                respond.send_response(head.body(()).unwrap(), true)?;
                Ok(())
            }
        })
        .unwrap()
    });
    let _router = edge.start().unwrap();
    cluster.expect_all_on(0, &edge, version);
}

fn a_pod_beside_no_endpoint_leaves_the_balance_as_it_is(version: Version) {
    let (edge, cluster) = (edge("http1"), Arc::<Cluster>::default());
    cluster.pod_node.store(9, SeqCst);
    let _ingresses = cluster.start_http1(&edge);
    let _router = edge.start().unwrap();
    let shares = cluster.shares(&edge, version);
    assert!(shares.iter().all(|it| *it > 0), "{shares:?}");
}

fn a_failing_ingress_loses_the_requests_of_its_pod(version: Version) {
    let (edge, cluster) = (edge("http1"), Arc::<Cluster>::default());
    let _ingresses = cluster.start_http1(&edge);
    let _router = edge.start().unwrap();
    cluster.expect_all_on(0, &edge, version);
    cluster.is_failing.store(true, SeqCst);
    let mut client = edge.client(version, HOST).unwrap();
    let statuses = (0..200).map(|_| client.exchange(get("/")).unwrap().status());
    // As many as eject an endpoint without a preference.
    assert_eq!(statuses.filter(|it| *it != 200).count(), 5);
}

fn a_stalled_ingress_spills_over(version: Version) {
    let (edge, cluster) = (edge("http1"), Arc::<Cluster>::default());
    let _ingresses = cluster.start_http1(&edge);
    let _router = edge.start().unwrap();
    cluster.expect_all_on(0, &edge, version);
    let mut hanging = Vec::new();
    wait::until_true("another ingress to get a request", || {
        let mut connection = edge.connect(HOST).unwrap();
        let request = format!("GET /hang HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        connection.send(request).unwrap();
        hanging.push(connection);
        cluster.requests[1..].iter().any(|it| it.load(SeqCst) > 0)
    })
    .unwrap();
    assert!((1..=32).contains(&cluster.requests[0].load(SeqCst)));
}

fn a_slow_ingress_spills_over(version: Version) {
    let (edge, cluster) = (edge("http1"), Arc::<Cluster>::default());
    let _ingresses = cluster.start_http1(&edge);
    let _router = edge.start().unwrap();
    cluster.expect_all_on(0, &edge, version);
    cluster.is_slow.store(true, SeqCst);
    let shares = cluster.shares(&edge, version);
    assert!(shares[0] < 45, "{shares:?}");
    cluster.is_slow.store(false, SeqCst);
    cluster.expect_all_on(0, &edge, version);
}
