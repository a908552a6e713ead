//! What a tenant can use up at a router and its route registry.

use std::net::TcpListener;

use harness::ca::KeyKind;
use harness::clients::http1::{Connection, TlsClient};
use harness::edge::Edge;
use harness::edge::router::Router;
use harness::servers::backend::Backend;
use harness::servers::pebble::Pebble;
use harness::{folder, wait};
use serde_json::{Value, json};

const REGISTRY_PORT: u16 = 8444;

/// A router with few connections, TCP ports and ACME orders, so that a test can use them up. Nobody reads its access log.
pub(super) struct EdgeRouter {
    router: Router,
    pebble: Pebble,
    backend: Backend,
    /// An endpoint that never responds, so that each health check lasts until its timeout.
    silent: TcpListener,
    operator: TlsClient,
    pub edge: Edge,
}

impl EdgeRouter {
    pub(super) fn start() -> Self {
        let mut edge = Edge::new("neighbours").unwrap();
        edge.certificate("all", &["*.example.org"], KeyKind::Ecdsa)
            .unwrap();
        let api = edge.port(REGISTRY_PORT);
        let leaf = edge.ca.issue(&[&api.ip().to_string()], KeyKind::Ecdsa);
        leaf.unwrap().write(edge.folder(), "registry").unwrap();
        folder::write(&edge.folder().join("ca.pem"), edge.ca.pem()).unwrap();
        let registry = json!({"addresses": [api], "certificate": "registry.crt", "key": "registry.key", "client_ca": "ca.pem", "requests_per_second": 10_000});
        let pebble = Pebble::start(edge.https[0].ip(), &json!({})).unwrap();
        edge.more = format!(
            "registry: {{api: {registry}, state: state}}\nlimits: {{connections: 200}}\ntcp: {{pool: 2000-2099}}\n"
        );
        edge.more += &pebble.section("  limits: {orders_per_tenant: 5, new_orders: 20}\n");
        let stalled_log = format!(
            "cd {} && mkfifo fifo && exec \"$0\" \"$@\" 1<>fifo",
            edge.folder().display()
        );
        let identity = edge.ca.issue_client("spiffe://gatehouse/operator/ops");
        Self {
            backend: Backend::hanging(edge.port(9001)).unwrap(),
            silent: TcpListener::bind(edge.port(9002)).unwrap(),
            router: edge.start_under(&["sh", "-c", &stalled_log]).unwrap(),
            operator: TlsClient::with_identity(&edge.ca, &identity.unwrap(), &["http/1.1"])
                .unwrap(),
            pebble,
            edge,
        }
    }

    /// Gives an owner another tenant with a route, as the broker does for a cluster. Returns that tenant.
    pub(super) fn add_cluster(&self, owner: &str, number: usize) -> String {
        let tenant = format!("{owner}-{number}");
        let host = format!("{tenant}.example.org");
        let endpoint = self.backend.address();
        let zone = json!({"addresses": [endpoint.ip()]});
        let mut registry = self.registry();
        for (path, body) in [
            (format!("/v1/owners/{tenant}"), json!({"owner": owner})),
            (format!("/v1/zones/{tenant}/{host}"), zone.clone()),
            (format!("/v1/zones/{tenant}/*.{tenant}.example.com"), zone),
            (route_path(&tenant, &host), json!({"endpoints": [endpoint]})),
        ] {
            assert!(call(&mut registry, "PUT", &path, &body) < 300, "{path}");
        }
        let is_routed = || self.get(&host, "/").1;
        wait::until_true("the route to be served", is_routed).unwrap();
        tenant
    }

    /// Adds routes up to the limit. Each needs a certificate from the CA, and has a health check that hangs.
    pub(super) fn fill_routes(&self, tenant: &str) {
        let mut registry = self.registry();
        let endpoint = self.silent.local_addr().unwrap();
        let mut statuses = (0..).map(|number| {
            let check =
                json!({"path": format!("/{number}"), "interval": 10, "timeout": 10, "failures": 3});
            let route = json!({"endpoints": [endpoint], "check": check});
            let path = route_path(tenant, &domain(tenant, number));
            call(&mut registry, "PUT", &path, &route)
        });
        assert_eq!(statuses.find(|status| *status >= 300), Some(409));
        wait::until_true("the ACME budget to run out", || {
            let names: Value = serde_json::from_str(&self.router.admin("/acme").unwrap()).unwrap();
            let is_limited = |name: &Value| name["tenant"] == tenant && name["state"] == "limited";
            names["names"].as_array().unwrap().iter().any(is_limited)
        })
        .unwrap();
    }

    /// Sends requests until the tenant loses lines of the access log.
    pub(super) fn fill_log(&self, tenant: &str) {
        let host = format!("{tenant}.example.org");
        let path = "x".repeat(2000);
        let request = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\n\r\n");
        let mut connection = self.edge.connect(&host).unwrap();
        wait::until_true("the tenant's share of the log to be full", || {
            (0..200).for_each(|_| drop(connection.exchange(&request).unwrap()));
            self.lost_log_lines(tenant) > 0
        })
        .unwrap();
    }

    /// Makes an owner's tenants lease every TCP port and hold every request that they get.
    pub(super) fn hold_ports_and_requests(&self, tenants: &[String]) -> Vec<Connection> {
        let mut watches = Vec::new();
        for tenant in tenants {
            while self.lease_port(tenant) {}
            let host = format!("{tenant}.example.org");
            while let (connection, true) = self.get(&host, "/watch") {
                watches.push(connection);
            }
        }
        watches
    }

    /// A tenant gets a TCP port, a new route and its certificate.
    pub(super) fn assert_has_room(&self, tenant: &str) {
        assert!(self.lease_port(tenant));
        let name = domain(tenant, 0);
        let route = json!({"endpoints": [self.backend.address()]});
        assert!(
            call(
                &mut self.registry(),
                "PUT",
                &route_path(tenant, &name),
                &route
            ) < 300
        );
        self.pebble.wait_for(self.edge.https[0], &name).unwrap();
    }

    fn lost_log_lines(&self, tenant: &str) -> u64 {
        let metric = format!("router_tenant_dropped_total{{tenant=\"{tenant}\",kind=\"log_record");
        self.router.metric(&metric).unwrap()
    }

    fn lease_port(&self, tenant: &str) -> bool {
        let like = json!({"like": format!("{tenant}.example.org")});
        call(
            &mut self.registry(),
            "POST",
            &format!("/v1/ports/{tenant}"),
            &like,
        ) == 200
    }

    /// Reads only the head of the response, and returns whether its status is 200.
    fn get(&self, host: &str, path: &str) -> (Connection, bool) {
        let mut connection = self.edge.connect(host).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n");
        connection.send(request).unwrap();
        let head = connection.take_through(b"\r\n\r\n").unwrap();
        let is_ok = head.starts_with(b"HTTP/1.1 200");
        (connection, is_ok)
    }

    /// An operator's connection to the route registry.
    fn registry(&self) -> Connection {
        let api = self.edge.port(REGISTRY_PORT);
        self.operator.connect(api, &api.ip().to_string()).unwrap()
    }
}

/// A name that no certificate file covers.
fn domain(tenant: &str, number: usize) -> String {
    format!("n{number}.{tenant}.example.com")
}

fn route_path(tenant: &str, host: &str) -> String {
    format!("/v1/routes/{host}?tenant={tenant}")
}

/// Returns the response's status.
fn call(registry: &mut Connection, method: &str, path: &str, body: &Value) -> u16 {
    let body = body.to_string();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: registry\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    registry.exchange(request).unwrap().status
}
