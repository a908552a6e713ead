//! Learns from responses which endpoints share a node with a host name's pods, so that requests need not cross to another. Pure.
//!
//! An ingress reports its own address and that of the pod which has answered. Two addresses in one /24 are on one node. The ingress
//! still balances over all pods, so the reports do not depend on the router's choice, and every endpoint can serve every request.
//!
//! Invariant: a report only narrows the choice among the endpoints of the upstream that has sent it, and only while those keep up.
//! A wrong or missing report therefore costs no more than balancing without one.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::time::Duration;

use hashbrown::HashMap;

use super::HostId;

/// The response header with a [`PodReport`]. Like every `X-Forwarded` name with an underscore, it is removed in both directions.
pub(crate) const POD_HEADER: &str = "x-forwarded_pod";

/// The responses that are remembered of a host name. One of three equal pods is missing from them in 0.5 % of the choices.
const RECENT_RESPONSES: usize = 16;
/// The host names that are remembered of one upstream, in about 80 kB.
const MAX_HOSTS: usize = 256;
/// Milliseconds after which a host name without responses is forgotten.
const HOST_TIMEOUT: u64 = 60_000;

// A preferred endpoint is busy from these numbers of requests on: those without a response head, and all, including streams.
const MAX_WAITING: u32 = 32;
const MAX_ACTIVE: usize = 256;
/// Milliseconds without any response head after which an endpoint with waiting requests counts as stalled. Two ticks of the clock.
const STALL_TIMEOUT: u64 = 200;
/// The preferred endpoints are slow if a response takes twice as long as through the others, and this much more.
const TOLERANCE: Duration = Duration::from_millis(40);

/// The /24 of a node's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeSubnet([u8; 3]);

/// What one response says: `INGRESS-ADDRESS POD-ADDRESS:PORT`, which is NGINX's `$server_addr $upstream_addr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PodReport {
    pub(super) ingress: NodeSubnet,
    pod: Ipv4Addr,
}

/// The pods that have recently answered for one host name.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecentPods([Ipv4Addr; RECENT_RESPONSES]);

/// Where the pods of one upstream's host names are.
#[derive(Default)]
pub(super) struct Placement(RefCell<HashMap<HostId, HostRecord>>);

struct HostRecord {
    pods: RecentPods,
    responses: usize,
    updated_at: u64,
    times: ResponseTimes,
}

/// Moving averages of the time until a response head.
///
/// While the preferred endpoints get all requests, `others` is the best that those have done. If they become slower, the other endpoints
/// get requests too. That raises `others` if the application is the cause, and the preference returns.
struct ResponseTimes {
    preferred: Duration,
    others: Duration,
}

/// The requests on one endpoint that have no response head yet.
#[derive(Default)]
pub(super) struct Backlog {
    waiting: Cell<u32>,
    /// When the endpoint last responded, or got a request while none was waiting.
    progressed_at: Cell<u64>,
}

impl NodeSubnet {
    fn of(address: Ipv4Addr) -> Self {
        let [a, b, c, _] = address.octets();
        Self([a, b, c])
    }
}

impl PodReport {
    /// After retries, NGINX lists every pod that it has tried. The last one has answered.
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(value).ok()?.split(' ');
        let (ingress, pod) = (words.next()?, words.next_back()?);
        Some(Self {
            ingress: NodeSubnet::of(ingress.parse().ok()?),
            pod: pod.split_once(':')?.0.parse().ok()?,
        })
    }
}

impl RecentPods {
    pub(super) fn has_one_on(&self, node: NodeSubnet) -> bool {
        self.0.iter().any(|it| NodeSubnet::of(*it) == node)
    }

    /// Whether each of their nodes has as many. Otherwise the ingress's work would land on a node that already has more pods, and
    /// NGINX, which favours the pods that respond sooner, would give those on the other nodes more than their share.
    fn are_spread_evenly(mut self) -> bool {
        self.0.sort_unstable();
        let nodes = self
            .0
            .chunk_by(|a, b| NodeSubnet::of(*a) == NodeSubnet::of(*b));
        let mut counts = nodes.map(|pods| pods.chunk_by(Ipv4Addr::eq).count());
        let first = counts.next();
        counts.all(|it| Some(it) == first)
    }
}

impl ResponseTimes {
    fn add(&mut self, time: Duration, is_preferred: bool) {
        // One long request, such as an upload or a long poll, says little about the endpoint.
        let moved = |average: Duration| (3 * average + time.min(4 * average + TOLERANCE)) / 4;
        if is_preferred {
            self.preferred = moved(self.preferred);
            self.others = self.others.min(self.preferred);
        } else {
            self.others = moved(self.others);
        }
    }

    fn is_preferred_slow(&self) -> bool {
        self.preferred > 2 * self.others + TOLERANCE
    }
}

impl HostRecord {
    fn is_complete(&self) -> bool {
        self.responses >= RECENT_RESPONSES
    }
}

impl Placement {
    /// `None` until enough responses have been seen, and while their nodes should get no preference.
    pub(super) fn pods_of(&self, host: HostId) -> Option<RecentPods> {
        let hosts = self.0.borrow();
        let record = hosts.get(&host)?;
        let is_usable = record.is_complete() && !record.times.is_preferred_slow();
        (is_usable && record.pods.are_spread_evenly()).then_some(record.pods)
    }

    pub(super) fn learn(&self, host: HostId, report: PodReport, time: Duration, now: u64) {
        let mut hosts = self.0.borrow_mut();
        if hosts.len() == MAX_HOSTS && !hosts.contains_key(&host) {
            return;
        }
        let record = hosts.entry(host).or_insert(HostRecord {
            pods: RecentPods([report.pod; RECENT_RESPONSES]),
            responses: 0,
            updated_at: now,
            times: ResponseTimes {
                preferred: time,
                others: time,
            },
        });
        record.pods.0[record.responses % RECENT_RESPONSES] = report.pod;
        record.responses += 1;
        record.updated_at = now;
        let is_preferred = record.pods.has_one_on(report.ingress);
        record.times.add(time, is_preferred);
    }

    /// After a failure, all endpoints get the host's requests again. That shows whether the endpoint or the application is at fault.
    pub(super) fn forget(&self, host: HostId) {
        self.0.borrow_mut().remove(&host);
    }

    /// A full table also drops its rare names, so that a crawler of a wildcard route cannot keep the busy ones out.
    pub(super) fn sweep(&self, now: u64) {
        let mut hosts = self.0.borrow_mut();
        let is_full = hosts.len() == MAX_HOSTS;
        hosts.retain(|_, it| now - it.updated_at < HOST_TIMEOUT && (it.is_complete() || !is_full));
    }
}

impl Backlog {
    pub(super) fn add(&self, now: u64) {
        if self.waiting.replace(self.waiting.get() + 1) == 0 {
            self.progressed_at.set(now);
        }
    }

    pub(super) fn remove(&self) {
        self.waiting.update(|it| it - 1);
    }

    pub(super) fn responded(&self, now: u64) {
        self.progressed_at.set(now);
    }

    /// Whether the endpoint, with `active` requests in all, may get more than its even share.
    pub(super) fn keeps_up(&self, active: usize, now: u64) -> bool {
        let waiting = self.waiting.get();
        let is_stalled = waiting > 0 && now - self.progressed_at.get() >= STALL_TIMEOUT;
        !is_stalled && waiting < MAX_WAITING && active < MAX_ACTIVE
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn host(name: &str) -> HostId {
        HostId::of(name, &"*.example.org".parse().unwrap())
    }

    fn on_node(node: u8) -> PodReport {
        PodReport::parse(format!("10.244.0.3 10.244.{node}.7:8080").as_bytes()).unwrap()
    }

    fn learn(placement: &Placement, name: &str, node: u8, responses: usize) {
        (0..responses).for_each(|_| placement.learn(host(name), on_node(node), Duration::ZERO, 0));
    }

    fn nodes(placement: &Placement, name: &str) -> Option<Vec<u8>> {
        let recent = placement.pods_of(host(name))?;
        Some(Vec::from_iter(
            (0..9).filter(|it| recent.has_one_on(NodeSubnet([10, 244, *it]))),
        ))
    }

    #[test]
    fn the_last_pod_that_nginx_names_has_answered() {
        let retried = b"10.244.0.3 10.244.1.2:80, 10.244.5.2:80 : 10.244.2.7:80";
        assert_eq!(PodReport::parse(retried), Some(on_node(2)));
        for value in [
            "",
            "10.244.0.3",
            "10.244.0.3 ",
            "10.244.0.3 default-shop-80",
            "10.244.0.3 unix:/run/502.sock",
            "10.244.0.3 [fd00::1]:80",
        ] {
            assert_eq!(PodReport::parse(value.as_bytes()), None, "{value}");
        }
    }

    #[test]
    fn a_pod_that_moves_is_followed() {
        let placement = Placement::default();
        learn(&placement, "shop", 1, RECENT_RESPONSES - 1);
        assert_eq!(nodes(&placement, "shop"), None);
        learn(&placement, "shop", 1, 1);
        assert_eq!(nodes(&placement, "shop"), Some(vec![1]));
        learn(&placement, "shop", 2, 1);
        assert_eq!(nodes(&placement, "shop"), Some(vec![1, 2]));
        learn(&placement, "shop", 2, RECENT_RESPONSES - 1);
        assert_eq!(nodes(&placement, "shop"), Some(vec![2]));
        placement.sweep(HOST_TIMEOUT);
        assert_eq!(nodes(&placement, "shop"), None);
    }

    #[test]
    fn only_pods_that_are_spread_evenly_are_followed() {
        let nodes_with = |pods: &[&str]| {
            let placement = Placement::default();
            for pod in pods.iter().cycle().take(RECENT_RESPONSES) {
                let report = PodReport::parse(format!("10.244.0.3 10.244.{pod}:80").as_bytes());
                placement.learn(host("shop"), report.unwrap(), Duration::ZERO, 0);
            }
            nodes(&placement, "shop")
        };
        assert_eq!(nodes_with(&["1.7", "1.8", "1.9"]), Some(vec![1]));
        assert_eq!(nodes_with(&["1.7", "2.7", "1.8", "2.8"]), Some(vec![1, 2]));
        assert_eq!(nodes_with(&["1.7", "2.7", "1.8"]), None);
    }

    #[test]
    fn a_crawler_neither_grows_the_table_nor_keeps_a_busy_name_out() {
        let placement = Placement::default();
        learn(&placement, "shop", 1, RECENT_RESPONSES);
        (0..10_000).for_each(|it| learn(&placement, &it.to_string(), 2, 1));
        assert_eq!(placement.0.borrow().len(), MAX_HOSTS);
        placement.sweep(0);
        learn(&placement, "blog", 3, RECENT_RESPONSES);
        assert_eq!(nodes(&placement, "shop"), Some(vec![1]));
        assert_eq!(nodes(&placement, "blog"), Some(vec![3]));
    }

    #[test]
    fn a_slow_worker_loses_the_preference_and_a_slow_application_does_not() {
        let placement = Placement::default();
        let is_placed_after = |responses, node, milliseconds| {
            let report = format!("10.244.{node}.3 10.244.1.7:80");
            let report = PodReport::parse(report.as_bytes()).unwrap();
            let time = Duration::from_millis(milliseconds);
            (0..responses).for_each(|_| placement.learn(host("shop"), report, time, 0));
            nodes(&placement, "shop").is_some()
        };
        assert!(is_placed_after(RECENT_RESPONSES, 1, 2));
        assert!(is_placed_after(1, 1, 30_000), "one long poll");
        assert!(is_placed_after(20, 1, 30));
        assert!(!is_placed_after(10, 1, 500));
        assert!(!is_placed_after(100, 2, 2), "the others are fast");
        assert!(is_placed_after(10, 2, 500), "the others are slow too");
        assert!(is_placed_after(30, 1, 2));
        assert!(!is_placed_after(10, 1, 500), "the worker is slow again");
        assert!(is_placed_after(10, 1, 2));
    }

    #[test]
    fn a_silent_or_crowded_endpoint_does_not_keep_up() {
        let backlog = Backlog::default();
        assert!(backlog.keeps_up(MAX_ACTIVE - 1, 5000));
        assert!(!backlog.keeps_up(MAX_ACTIVE, 5000));
        backlog.add(5000);
        backlog.add(5100);
        assert!(backlog.keeps_up(2, 5100));
        assert!(!backlog.keeps_up(2, 5000 + STALL_TIMEOUT));
        backlog.responded(6000);
        assert!(backlog.keeps_up(2, 6000));
        (2..MAX_WAITING).for_each(|_| backlog.add(6000));
        assert!(!backlog.keeps_up(32, 6000));
    }

    proptest! {
        #[test]
        fn a_report_starts_with_its_ingress_subnet(value in "(10\\.244\\.[0-9]\\.7|[0-9.:, \u{e9}]){0,8}") {
            if let Some(PodReport { ingress: NodeSubnet([a, b, c]), .. }) = PodReport::parse(value.as_bytes()) {
                let subnet = format!("{a}.{b}.{c}.");
                prop_assert!(value.starts_with(&subnet));
            }
        }
    }
}
