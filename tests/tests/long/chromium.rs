//! Chromium moves to HTTP/3 and back by itself, and loses nothing in an upgrade. Needs root.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use harness::clients::browser::Browser;
use harness::edge::upgradable::Upgradable;
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::tool::Tool;
use harness::wait;
use serde_json::json;

/// More than a connection may have open at once.
const REQUESTS: usize = 200;

struct Site {
    browser: Browser,
    router: Upgradable,
    _backend: Backend,
    /// Holds back the responses.
    gate: Arc<Mutex<()>>,
    arrived: Arc<AtomicUsize>,
    edge: Edge,
}

impl Site {
    fn open(http3: bool) -> Self {
        let mut edge = Edge::with_backend("chromium", 9001).unwrap();
        (edge.http3, edge.workers) = (http3, 2);
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 20000\r\n\r\n{}",
            "a".repeat(20_000)
        );
        let (gate, arrived) = (Arc::<Mutex<()>>::default(), Arc::<AtomicUsize>::default());
        let backend = {
            let (gate, arrived) = (Arc::clone(&gate), Arc::clone(&arrived));
            Backend::start(edge.port(9001), move |conversation| {
                while conversation.request()?.is_some() {
                    arrived.fetch_add(1, Relaxed);
                    drop(gate.lock());
                    conversation.send(&response)?;
                }
                Ok(())
            })
            .unwrap()
        };
        let router = Upgradable::start(&edge).unwrap();
        let certificate = edge.folder().join("certs/acme.crt");
        let mut browser = Browser::trusting(HOST, edge.https[0].ip(), &certificate).unwrap();
        let url = format!("https://{HOST}:{}/", edge.https[0].port());
        browser.call("Page.navigate", json!({"url": url})).unwrap();
        browser.wait_for_text("body", "aaa").unwrap();
        Self {
            browser,
            router,
            _backend: backend,
            gate,
            arrived,
            edge,
        }
    }

    fn start_requests(&mut self) {
        let script = format!(
            "performance.clearResourceTimings();
            window.responses = Promise.all(Array.from({{length: {REQUESTS}}}, (_, n) =>
                fetch('/' + n + Math.random(), n % 2 ? {{}} : {{method: 'POST', body: 'b'.repeat(5000)}})
                    .then(it => it.text()).then(it => it.length, String))); 0"
        );
        self.browser.evaluate(&script).unwrap();
    }

    /// Checks the responses, and returns their protocols.
    fn finish_requests(&mut self) -> BTreeSet<String> {
        let lengths = self.browser.evaluate("responses").unwrap();
        assert!(
            lengths == json!(vec![20_000; REQUESTS]),
            "{:?}",
            self.browser.errors().last()
        );
        let protocols = "performance.getEntriesByType('resource').map(it => it.nextHopProtocol)";
        serde_json::from_value(self.browser.evaluate(protocols).unwrap()).unwrap()
    }

    fn settle_on(&mut self, protocol: &str) {
        // Chromium uses what it has until the other connection is ready.
        let mut used = BTreeSet::new();
        let is_settled = (0..5).any(|_| {
            self.start_requests();
            used = self.finish_requests();
            used.iter().eq([protocol])
        });
        assert!(is_settled, "{used:?}, not {protocol}");
    }

    /// The requests are open before it: Chromium fails one that it is about to send when GOAWAY arrives.
    fn upgrade_under_requests(&mut self) {
        let (closed, before) = (self.gate.lock().unwrap(), self.arrived.load(Relaxed));
        let script = "window.open_responses = Promise.all(Array.from({length: 20}, () => fetch('/' + Math.random()).then(it => it.text()).then(it => it.length))); 0";
        self.browser.evaluate(script).unwrap();
        wait::until_true("the requests", || self.arrived.load(Relaxed) >= before + 20).unwrap();
        self.router.upgrade().unwrap();
        drop(closed);
        assert_eq!(
            self.browser.evaluate("open_responses").unwrap(),
            json!(vec![20_000; 20])
        );
    }
}

#[test]
fn it_moves_to_http3_and_falls_back_when_udp_is_blocked() {
    let mut site = Site::open(true);
    site.settle_on("h3");
    site.upgrade_under_requests();
    site.settle_on("h3");

    let nft = |command: &str| Tool::new("nft").args([command]).succeed().unwrap();
    let port = site.edge.https[0].port();
    nft(&format!(
        "table inet blocked {{ chain input {{ type filter hook input priority 0; udp dport {port} drop; }}; }}"
    ));
    // Chromium does not repeat a POST on a connection that went silent.
    site.browser
        .evaluate("fetch('/first').then(it => it.text())")
        .unwrap();
    site.settle_on("h2");
    nft("delete table inet blocked");
}

#[test]
fn upgrades_lose_no_http2_request() {
    let mut site = Site::open(false);
    site.settle_on("h2");
    site.upgrade_under_requests();
    site.settle_on("h2");
}
