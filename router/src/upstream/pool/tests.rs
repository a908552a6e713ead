//! What a worker keeps, and what it forgets, while routes come and go.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::route::UpstreamProtocol;
use registry::route::{RegistryEndpoint, RegistryRoute, RegistryUpdate, RouteChange};
use tokio::net::TcpListener;

use super::{ConnectError, Lease, Pools, Reuse, Tried, Verdict};
use crate::control::Control;
use crate::control::tests::Files;
use crate::limits::{Budget, Limit, Shared};
use crate::observe::metrics::Metrics;
use crate::settings::ReloadableSettings;
use crate::timers::Timers;
use crate::upstream::health::Unhealthy;
use crate::upstream::{HostId, Upstream};
use crate::wire::host::NormalizedHost;

/// A worker's pools and a control plane with one route of the registry.
struct Scene {
    control: Control,
    timers: Rc<Timers>,
    pools: Pools,
    settings: Arc<ReloadableSettings>,
    _files: Files,
}

impl Scene {
    fn new() -> Self {
        let files = Files::new();
        let metrics = Arc::new(Metrics::new(std::time::SystemTime::now()));
        let shard = metrics.add_shard();
        let control = Control::start(&files.config(), metrics).unwrap();
        let timers = Timers::new();
        Self {
            settings: Arc::clone(&control.published().load().settings),
            control,
            pools: Pools::new(Rc::clone(&timers), shard, Arc::new(Budget::new(1024, 1)), 7),
            timers,
            _files: files,
        }
    }

    fn announce(&self, endpoints: &[SocketAddr]) -> Arc<Upstream> {
        let endpoint = |&address| RegistryEndpoint {
            address,
            tls: None,
            weight: 1,
        };
        let route = RegistryRoute {
            host: "shop.example.org".parse().unwrap(),
            tenant: "globex".into(),
            shared: false,
            protocol: UpstreamProtocol::Http1,
            endpoints: endpoints.iter().map(endpoint).collect(),
            check: None,
            policy: Default::default(),
        };
        let change = RouteChange::Set(Arc::new(route));
        self.control
            .apply_registry(RegistryUpdate::Changes(vec![change]));
        let snapshot = self.control.published().load();
        let host = NormalizedHost::parse("shop.example.org").unwrap();
        Arc::clone(&snapshot.routes.lookup(&host).unwrap().upstream)
    }

    fn withdraw(&self) {
        let change = RouteChange::Gone("shop.example.org".parse().unwrap());
        self.control
            .apply_registry(RegistryUpdate::Changes(vec![change]));
    }

    async fn lease(&self, upstream: &Arc<Upstream>) -> Lease {
        let mut tried = Tried::default();
        let gate = self.pools.gate(upstream);
        let lease = self
            .pools
            .http1(&gate, &self.settings, &mut tried, Reuse::Any);
        lease.await.expect("a listener")
    }

    /// A lease on one endpoint of several, whatever the dice say.
    async fn lease_on(&self, upstream: &Arc<Upstream>, address: SocketAddr) -> Lease {
        let mut others = Vec::new();
        loop {
            let lease = self.lease(upstream).await;
            if lease.address() == address {
                return lease;
            }
            // As long as it is busy, the other one is the better choice.
            others.push(lease);
        }
    }
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

#[tokio::test]
async fn connections_stay_warm_when_other_endpoints_come_and_go() {
    let scene = Scene::new();
    let ((_a, a), (_b, b)) = (listener().await, listener().await);
    let lease = scene.lease(&scene.announce(&[a])).await;
    assert!(!lease.reused);
    scene.pools.put(lease, &scene.settings);
    for endpoints in [&[a, b][..], &[a], &[a, b]] {
        let upstream = scene.announce(endpoints);
        scene.pools.sweep();
        let lease = scene.lease_on(&upstream, a).await;
        assert!(lease.reused, "{endpoints:?}");
        scene.pools.put(lease, &scene.settings);
    }
    // The upstreams that are gone are forgotten, and b with the one that had it alone.
    scene.announce(&[a]);
    scene.pools.sweep();
    assert_eq!(scene.pools.known(), (0, 1));
}

#[tokio::test]
async fn a_request_goes_on_when_its_endpoint_is_withdrawn_and_leaves_nothing() {
    let scene = Scene::new();
    let (listener, address) = listener().await;
    let upstream = scene.announce(&[address]);
    let (busy, unused) = (scene.lease(&upstream).await, scene.lease(&upstream).await);
    let (mut first, _) = listener.accept().await.unwrap();
    let (second, _) = listener.accept().await.unwrap();
    scene.pools.put(unused, &scene.settings);
    scene.withdraw();
    scene.pools.sweep();
    assert_eq!(scene.pools.known(), (0, 0));
    // The unused connection is closed, the busy one carries on.
    let mut byte = [0; 1];
    second.readable().await.unwrap();
    assert_eq!(second.try_read(&mut byte).unwrap(), 0);
    let mut busy = busy;
    tokio::io::AsyncWriteExt::write_all(&mut busy.stream, b"x")
        .await
        .unwrap();
    tokio::io::AsyncReadExt::read_exact(&mut first, &mut byte)
        .await
        .unwrap();
    assert_eq!(&byte, b"x");
    // Nobody will ask for it again, so it is not kept when the request is over.
    scene.pools.put(busy, &scene.settings);
    assert_eq!(
        tokio::io::AsyncReadExt::read(&mut first, &mut byte)
            .await
            .unwrap(),
        0
    );

    // A request that began under an old snapshot may still come for it.
    let late = scene.lease(&upstream).await;
    assert_eq!(scene.pools.known(), (1, 1));
    drop(late);
    scene.pools.sweep();
    assert_eq!(scene.pools.known(), (0, 0));
}

#[tokio::test]
async fn an_endpoint_that_closes_every_connection_is_not_blamed_for_one_broken_host() {
    let scene = Scene::new();
    let ((_a, a), (_b, b)) = (listener().await, listener().await);
    let upstream = scene.announce(&[a, b]);
    for (host, verdict) in [
        ("shop.example.org", Verdict::Served),
        ("broken.example.org", Verdict::Failed("no response")),
    ] {
        scene.pools.sweep();
        let (lease, host) = (
            scene.lease_on(&upstream, a).await,
            HostId::of(host, &host.parse().unwrap()),
        );
        scene
            .pools
            .report(&upstream, &lease.active, host, verdict, &scene.settings);
    }
    assert_eq!(scene.pools.rests(&upstream), [false, false]);
}

#[tokio::test]
async fn what_is_at_rest_is_forgotten_and_what_is_not_is_kept() {
    let scene = Scene::new();
    let ((_a, a), (b_listener, b)) = (listener().await, listener().await);
    drop(b_listener);
    let upstream = scene.announce(&[a, b]);
    // Whoever is asked first: b refuses and rests, a is left.
    let lease = loop {
        let lease = scene.lease(&upstream).await;
        if scene.pools.rests(&upstream) == [false, true] {
            break lease;
        }
    };
    scene.pools.sweep();
    assert_eq!(scene.pools.known(), (1, 2), "a request is under way");
    scene.pools.put(lease, &scene.settings);
    scene.pools.sweep();
    assert_eq!(scene.pools.known(), (1, 2), "a connection is kept");
    let begun = Instant::now();
    let later = |after: Duration| scene.timers.tick(begun + after + Duration::from_secs(1));
    later(scene.settings.timeouts.ejection);
    assert!(scene.settings.timeouts.upstream_idle > scene.settings.timeouts.ejection);
    scene.pools.sweep();
    assert_eq!(scene.pools.known(), (1, 2), "beside one that is kept");
    later(scene.settings.timeouts.upstream_idle);
    scene.pools.sweep();
    assert_eq!(
        scene.pools.known(),
        (1, 2),
        "who comes next should not wait for b"
    );
    later(Duration::from_secs(700));
    scene.pools.sweep();
    assert_eq!(scene.pools.known(), (0, 0));
}

/// A host that says nothing takes a client's time, and a rest that is over is no sign that it is back.
#[tokio::test]
async fn nobody_is_sent_to_an_endpoint_at_rest_before_it_is_back() {
    let local = tokio::task::LocalSet::new();
    local
        .run_until(async {
            let scene = Scene::new();
            let ((_a, a), (b_listener, b)) = (listener().await, listener().await);
            drop(b_listener);
            let upstream = scene.announce(&[a, b]);
            while !scene.pools.rests(&upstream).contains(&true) {
                scene.lease(&upstream).await;
            }
            let begun = Instant::now();
            let mut passed = Duration::ZERO;
            let mut wait = async |rest| {
                passed += rest + Duration::from_secs(1);
                scene.timers.tick(begun + passed);
                assert_eq!(scene.lease(&upstream).await.address(), a);
                let state = &scene.pools.upstream_state(&upstream).endpoints;
                let at_rest = state.iter().find(|it| it.endpoint.address == b).unwrap();
                while at_rest.rest.is_on() && at_rest.rest.is_looked_for() {
                    tokio::task::yield_now().await;
                }
                at_rest.rest.is_on()
            };
            let rest = scene.settings.timeouts.ejection;
            assert!(wait(rest).await);
            assert!(wait(rest * 2).await);
            let _b = TcpListener::bind(b).await.unwrap();
            assert!(!wait(rest * 4).await);
            let back = scene.lease_on(&upstream, b).await;
            assert!(back.reused, "the connection that found it is kept");
        })
        .await;
}

#[tokio::test]
async fn what_fails_its_checks_is_passed_over_unless_nothing_else_is_left() {
    let scene = Scene::new();
    let ((_a, a), (b_listener, b)) = (listener().await, listener().await);
    let upstream = scene.announce(&[a, b]);
    let flags = upstream.unhealthy.get_or_init(|| Unhealthy::new(2).into());
    let at = |address| {
        upstream
            .endpoints
            .iter()
            .position(|it| it.address == address)
    };
    let (at_a, at_b) = (at(a).unwrap(), at(b).unwrap());
    let used = async || {
        let mut used = BTreeSet::new();
        for _ in 0..40 {
            used.insert(scene.lease(&upstream).await.address());
        }
        used.into_iter().collect::<Vec<_>>()
    };
    let mut both = vec![a, b];
    both.sort_unstable();
    assert_eq!(used().await, both);
    flags.set(at_a, true);
    assert_eq!(used().await, [b]);
    flags.set(at_b, true);
    assert_eq!(used().await, both, "all are as bad");
    flags.set(at_a, false);
    assert_eq!(used().await, [a]);
    // One that is refused by the last healthy endpoint is served by an unhealthy one.
    flags.set(at_a, true);
    flags.set(at_b, false);
    drop(b_listener);
    assert_eq!(used().await, [a]);
}

#[tokio::test]
async fn a_host_that_fell_silent_takes_its_unused_connections_along_and_rests() {
    let scene = Scene::new();
    let ((a_listener, a), (_b, b)) = (listener().await, listener().await);
    let upstream = scene.announce(&[a, b]);
    let (busy, unused) = (
        scene.lease_on(&upstream, a).await,
        scene.lease_on(&upstream, a).await,
    );
    let _busy_there = a_listener.accept().await.unwrap();
    scene.pools.put(unused, &scene.settings);
    let state = Rc::clone(&busy.endpoint);
    scene.pools.lost(&state, scene.settings.timeouts.ejection);
    // Whoever comes now goes elsewhere, and finds nothing here when there is nowhere else.
    for _ in 0..10 {
        assert_eq!(scene.lease(&upstream).await.address(), b);
    }
    let only = scene.announce(&[a]);
    assert!(!scene.lease(&only).await.reused);
}

#[tokio::test]
async fn an_endpoint_that_timed_out_is_not_retried_with_those_that_refused() {
    let scene = Scene::new();
    let ((_a, a), (_b, b)) = (listener().await, listener().await);
    let upstream = scene.announce(&[a, b]);
    let silent = scene.lease_on(&upstream, a).await.endpoint;
    let refusing = scene.lease_on(&upstream, b).await.endpoint;
    let mut tried = Tried::default();
    tried.add_failed(
        &refusing,
        &ConnectError::Tcp(ErrorKind::ConnectionRefused.into()),
    );
    tried.add_failed(&silent, &ConnectError::Timeout);
    assert!(tried.forget_retryable());
    assert!(tried.has(&silent) && !tried.has(&refusing));
    assert!(!tried.forget_retryable());
}

#[tokio::test]
async fn a_long_wait_is_reported_even_if_there_is_room_for_a_moment() {
    let scene = Scene::new();
    let upstream = scene.announce(&["127.0.0.1:9".parse().unwrap()]);
    let gate = scene.pools.gate(&upstream);
    let _slow_transfer = gate.account.claim(Shared::Starting, 1);
    let held = Vec::from_iter(std::iter::from_fn(|| {
        gate.spare_descriptor(&scene.settings)
    }));
    tokio::select! {
        biased;
        // An earlier request that has not looked again yet.
        () = gate.account.queues[1].wait(|| false) => unreachable!(),
        _ = gate.wait_for_room(true, &scene.settings) => unreachable!(),
        () = async {
            drop(held);
            tokio::time::sleep(Duration::from_secs(1)).await;
        } => {}
    }
    assert_eq!(upstream.owner.slowed(Limit::ConnectionShare), 1);
}
