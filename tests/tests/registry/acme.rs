//! Automatic certificates of routers that share an etcd, from Pebble.

use std::sync::mpsc;
use std::time::Duration;

use config::route::HostMatch;
use harness::address::Claim;
use harness::clients::http1::Connection;
use harness::edge::Edge;
use harness::edge::router::Router;
use harness::folder::{self, Folder};
use harness::servers::backend::Backend;
use harness::servers::etcd::{Cluster, Place};
use harness::servers::pebble::Pebble;
use harness::wait;
use registry::keys;
use serde_json::{Value, json};

const NAME: &str = "www.shop.example.org";

struct Shared {
    etcd: Cluster,
    pebble: Pebble,
    /// Its address is what every name resolves to.
    public: Claim,
    _folder: Folder,
}

impl Shared {
    fn start() -> Self {
        let (public, folder) = (Claim::new().unwrap(), Folder::new("acme-etcd").unwrap());
        Self {
            etcd: Cluster::start(folder.path(), &[Place::at(&public)]).unwrap(),
            pebble: Pebble::start(public.port(0).ip(), &json!({})).unwrap(),
            public,
            _folder: folder,
        }
    }

    /// The files of a router whose encryption keys consist of these digits.
    fn edge(&self, digits: &str, challenge: &str) -> Edge {
        let mut edge = Edge::new("acme").unwrap();
        write_keys(&edge, digits);
        let tls = self.etcd.tls();
        let etcd = json!({
            "endpoints": self.etcd.endpoints(),
            "ca": tls.ca,
            "certificate": tls.certificate,
            "key": tls.key,
        });
        let acme = format!("  encryption_key: store.key\n  challenges: [{challenge}]\n");
        let acme = self.pebble.section(&acme);
        edge.more = format!("registry: {{state: state, store: {{etcd: {etcd}}}}}\n{acme}");
        edge
    }

    fn put(&self, key: &str, value: &Value) {
        let key = format!("/gatehouse/{key}");
        self.etcd
            .etcdctl(&["put", &key, &value.to_string()])
            .unwrap();
    }

    /// Leases `*.shop.example.org` to the tenant `shop`, and gives it a route.
    fn route(&self, name: &str) {
        let [zone, host] = ["*.shop.example.org", name].map(|it| HostMatch::parse(it).unwrap());
        self.put(
            &keys::zone("shop", &zone),
            &json!({"addresses": ["127.0.0.0/8"]}),
        );
        let route = json!({"endpoints": [self.public.port(9001)]});
        self.put(&keys::route(&host, "shop", keys::API_SOURCE), &route);
    }
}

fn write_keys(edge: &Edge, digits: &str) {
    let keys = digits.chars().map(|it| it.to_string().repeat(64) + "\n");
    folder::write_secret(&edge.folder().join("store.key"), keys.collect::<String>()).unwrap();
}

fn status(router: &Router) -> Value {
    serde_json::from_str(&router.admin("/acme").unwrap()).unwrap()
}

#[test]
fn three_routers_get_one_certificate_although_one_is_killed_during_the_order() {
    let shared = Shared::start();
    // The test is the load balancer: it decides who gets the CA's requests, and when.
    let (sender, requests) = mpsc::channel();
    let _balancer = Backend::start(shared.public.port(8080), move |it| {
        let (reply, response) = mpsc::channel::<Vec<u8>>();
        let _ = sender.send((it.request()?.unwrap_or_default(), reply));
        it.send(response.recv().unwrap_or_default())
    })
    .unwrap();
    let edges = [(); 3].map(|()| shared.edge("1", "http-01"));
    let mut routers: Vec<_> = edges.iter().map(|it| (it, it.start().unwrap())).collect();
    shared.route(NAME);

    let (interrupted, _) = requests.recv_timeout(2 * wait::PATIENCE).unwrap();
    let ordering = wait::until("the router that orders", wait::PATIENCE, || {
        routers
            .iter()
            .position(|it| it.1.log().contains("validating a name"))
    });
    let (killed, mut router) = routers.remove(ordering.unwrap());
    router.process.crash();

    wait::until("the others to take over", 2 * wait::PATIENCE, || {
        let received = requests.recv_timeout(Duration::from_millis(100));
        if let Some((request, reply)) = received.ok().filter(|it| it.0 != interrupted) {
            let ask = |edge: &Edge| {
                wait::until(
                    "each router to answer the challenge",
                    wait::PATIENCE,
                    || {
                        let response = Connection::plain(edge.http[0]).ok()?.exchange(&request);
                        response.ok().filter(|it| it.status == 200)
                    },
                )
            };
            let [one, other] = [0, 1].map(|at| ask(routers[at].0).unwrap());
            assert_eq!(one.body, other.body);
            reply.send([one.head, one.body].concat()).unwrap();
        }
        (shared.pebble.issued() > 0).then_some(())
    })
    .unwrap();

    routers.push((killed, killed.start().unwrap()));
    let serials = edges
        .each_ref()
        .map(|it| shared.pebble.wait_for(it.https[0], NAME).unwrap());
    assert!(serials.iter().all(|it| *it == serials[0]), "{serials:?}");
    let pebble = &shared.pebble;
    assert_eq!(
        (pebble.accounts(), pebble.orders(), pebble.issued()),
        (1, 2, 1)
    );
    let stored = shared
        .etcd
        .etcdctl(&["get", "--prefix", "/gatehouse/acme/"])
        .unwrap();
    assert!(stored.contains("BEGIN CERTIFICATE") && !stored.contains("PRIVATE KEY"));
}

#[test]
fn a_router_answers_tls_alpn_01_for_another_and_serves_without_the_store() {
    let mut shared = Shared::start();
    // Only this one is reachable for the CA, and it cannot order: it does not trust the CA.
    let mut public = shared.edge("1", "tls-alpn-01");
    public.https = vec![shared.public.port(8443)];
    let trusted = shared.pebble.file("ca.pem").display().to_string();
    public.more = public.more.replace(&trusted, "other.pem");
    folder::write(&public.folder().join("other.pem"), public.ca.pem()).unwrap();
    let hidden = shared.edge("1", "tls-alpn-01");
    let (router, _hidden) = (public.start().unwrap(), hidden.start().unwrap());
    shared.route(NAME);
    let serial = shared.pebble.wait_for(public.https[0], NAME).unwrap();

    let cached = public
        .folder()
        .join(format!("state/acme/certificates/{NAME}.pem"));
    wait::until_true("the cache to be written", || cached.exists()).unwrap();
    drop(router);
    shared.etcd.kill(0);
    let router = public.start().unwrap();
    assert_eq!(shared.pebble.verified(public.https[0], NAME), Some(serial));
    router.wait_for_metric("router_acme_error ", 1).unwrap();

    shared.etcd.restart(0).unwrap();
    shared.etcd.wait_healthy().unwrap();
    shared.route("later.shop.example.org");
    shared
        .pebble
        .wait_for(public.https[0], "later.shop.example.org")
        .unwrap();
}

#[test]
fn a_name_outside_the_zones_and_a_wrong_encryption_key_order_nothing() {
    let shared = Shared::start();
    let mut first = shared.edge("1", "http-01");
    first.http = vec![shared.public.port(8080)];
    shared.route("outside.example.org");
    shared.route(NAME);
    let _first = first.start().unwrap();
    let serial = shared.pebble.wait_for(first.https[0], NAME).unwrap();

    let second = shared.edge("2", "http-01");
    let router = second.start().unwrap();
    router
        .wait_for_metric("router_acme_names{state=\"failed\"}", 1)
        .unwrap();
    let names = &status(&router)["names"];
    assert_eq!(names.as_array().unwrap().len(), 1, "{names}");
    assert!(
        names[0]["error"]
            .as_str()
            .unwrap()
            .contains("acme.encryption_key"),
        "{names}"
    );
    assert_eq!(router.page("/readyz").unwrap().status, 503);

    // As during a rotation: a new key, and the old one after it.
    drop(router);
    write_keys(&second, "21");
    let _router = second.start().unwrap();
    assert_eq!(
        shared.pebble.wait_for(second.https[0], NAME).unwrap(),
        serial
    );
    assert_eq!(shared.pebble.orders(), 1);
}
