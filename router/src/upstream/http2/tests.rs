//! How many connections there are, who gets a stream, and who waits.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::route::UpstreamProtocol;
use tokio::net::TcpListener;

use super::{Http2Pool, Place};
use crate::control::Control;
use crate::control::tests::Files;
use crate::limits::Budget;
use crate::observe::metrics::Metrics;
use crate::settings::ReloadableSettings;
use crate::timers::Timers;
use crate::upstream::admission::{Admission, Gate};
use crate::upstream::connect::ConnectError;
use crate::upstream::{Endpoint, Retired};

/// An endpoint that allows so many streams on a connection, and one worker's view of it.
struct Scene {
    pool: Http2Pool,
    endpoint: Endpoint,
    gate: Rc<Gate>,
    settings: ReloadableSettings,
    timers: Rc<Timers>,
    server: Rc<Server>,
}

#[derive(Default)]
struct Server {
    connections: Cell<usize>,
    closed: Cell<usize>,
    /// Ends a connection with GOAWAY once it is told.
    leave: RefCell<Vec<tokio::sync::oneshot::Sender<()>>>,
}

fn gate_and_settings() -> (Rc<Gate>, ReloadableSettings) {
    let files = Files::new();
    let metrics = Arc::new(Metrics::new(std::time::SystemTime::now()));
    let control = Control::start(&files.config(), metrics).unwrap();
    let snapshot = control.published().load();
    let admission = Admission::new(Arc::new(Budget::new(1024, 1)), Arc::default());
    let gate = admission.gate(&snapshot.routes.iter().next().unwrap().upstream);
    (gate, ReloadableSettings::clone(&snapshot.settings))
}

async fn serve(listener: TcpListener, server: Rc<Server>, streams: u32) {
    loop {
        let (tcp, _) = listener.accept().await.unwrap();
        server.connections.set(server.connections.get() + 1);
        let (leave, left) = tokio::sync::oneshot::channel();
        server.leave.borrow_mut().push(leave);
        let server = Rc::clone(&server);
        tokio::task::spawn_local(async move {
            let mut builder = h2::server::Builder::new();
            builder.max_concurrent_streams(streams);
            let mut connection = builder.handshake::<_, bytes::Bytes>(tcp).await.unwrap();
            tokio::select! {
                _ = connection.accept() => {}
                Ok(()) = left => {
                    connection.graceful_shutdown();
                    let _ = connection.accept().await;
                }
            }
            server.closed.set(server.closed.get() + 1);
        });
    }
}

impl Scene {
    async fn new(most: usize, streams: u32) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        let server = Rc::new(Server::default());
        tokio::task::spawn_local(serve(listener, Rc::clone(&server), streams));
        let endpoint = Endpoint {
            id: 1,
            tenant: "acme".into(),
            address,
            protocol: UpstreamProtocol::Http2,
            tls: None,
            retired: Retired::default(),
        };
        let (gate, settings) = gate_and_settings();
        Self {
            pool: Http2Pool::bounded(most),
            endpoint,
            gate,
            settings,
            timers: Timers::new(),
            server,
        }
    }

    async fn place(&self) -> Result<Place, ConnectError> {
        let place = self
            .pool
            .place(&self.endpoint, &self.gate, &self.settings, &self.timers);
        Ok(place.await?.0)
    }

    async fn places(&self, count: usize) -> Vec<Place> {
        let mut places = Vec::new();
        for _ in 0..count {
            places.push(self.place().await.expect("a stream"));
        }
        places
    }

    fn connections(&self) -> usize {
        self.server.connections.get()
    }
}

/// Runs a test as a worker would run it.
fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let patience = Duration::from_secs(60);
        tokio::time::timeout(patience, test).await.expect("an end");
    });
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let patience = Duration::from_secs(30);
    tokio::time::timeout(patience, waiting).await.expect(what);
}

#[test]
fn when_the_streams_are_used_up_there_is_another_connection_until_nobody_needs_it() {
    run(async {
        let scene = Scene::new(9, 2).await;
        let mut places = scene.places(5).await;
        assert_eq!(scene.connections(), 3);
        // A stream that is free again is used before anything is opened.
        places.remove(0);
        places.push(scene.place().await.unwrap());
        assert_eq!(scene.connections(), 3);
        places.truncate(1);
        let idle = scene.settings.timeouts.upstream_idle;
        let later = Instant::now() + idle + Duration::from_secs(1);
        scene.timers.tick(later);
        scene.pool.sweep(scene.timers.now());
        until("unused ones to be closed", || {
            scene.server.closed.get() == 2
        })
        .await;
        drop(places);
        scene.timers.tick(later + idle + Duration::from_secs(1));
        scene.pool.sweep(scene.timers.now());
        until("the last one to be closed", || {
            scene.server.closed.get() == 3
        })
        .await;
        assert!(!scene.pool.is_open());
    });
}

#[test]
fn a_burst_makes_as_many_connections_as_it_fills() {
    for (streams, most, requests) in [(100, 1, 100), (10, 10, 95), (1, 7, 7)] {
        run(async {
            let scene = Rc::new(Scene::new(64, streams).await);
            let asked: Vec<_> = (0..requests)
                .map(|_| {
                    let scene = Rc::clone(&scene);
                    tokio::task::spawn_local(async move { scene.place().await.unwrap() })
                })
                .collect();
            let mut places = Vec::new();
            for place in asked {
                places.push(place.await.unwrap());
            }
            let made = scene.connections();
            assert!(made <= most, "{made} for {requests} of {streams}");
        });
    }
}

#[test]
fn beyond_the_bound_requests_wait_their_turn_and_not_for_ever() {
    run(async {
        let mut scene = Scene::new(2, 1).await;
        scene.settings.timeouts.connect = Duration::from_secs(20);
        let mut places = scene.places(2).await;
        assert!(scene.pool.is_full());
        let scene = Rc::new(scene);
        let order = Rc::new(RefCell::new(Vec::new()));
        let waiting: Vec<_> = (0..3)
            .map(|number| {
                let (scene, order) = (Rc::clone(&scene), Rc::clone(&order));
                tokio::task::spawn_local(async move {
                    let place = scene.place().await.unwrap();
                    order.borrow_mut().push(number);
                    drop(place);
                })
            })
            .collect();
        until("three to wait", || scene.pool.line.length.get() == 3).await;
        // One that gave up leaves its turn to the next.
        waiting[0].abort();
        places.pop();
        until("the others to be served", || order.borrow().len() == 2).await;
        assert_eq!(*order.borrow(), [1, 2]);
        assert_eq!(scene.connections(), 2);
    });
    run(async {
        let mut scene = Scene::new(1, 1).await;
        let _place = scene.place().await.unwrap();
        scene.settings.timeouts.connect = Duration::from_millis(50);
        assert!(matches!(scene.place().await, Err(ConnectError::Busy)));
    });
}

#[test]
fn an_endpoint_that_takes_no_more_requests_on_a_connection_gets_another() {
    run(async {
        let scene = Scene::new(9, 100).await;
        let first = scene.place().await.unwrap();
        let leave = scene.server.leave.borrow_mut().remove(0);
        leave.send(()).unwrap();
        until("the GOAWAY", || !scene.pool.is_open()).await;
        let second = scene.place().await.unwrap();
        assert!(second.number() > first.number());
        assert_eq!(scene.connections(), 2);
    });
}

#[test]
fn what_stands_beside_a_dead_connection_is_not_believed_once() {
    run(async {
        let scene = Scene::new(9, 1).await;
        let old = scene.places(3).await;
        scene.pool.distrust(&old[0]);
        assert!(!scene.pool.is_open());
        let new = scene.place().await.unwrap();
        // The others were as dead, and that says nothing of the new one.
        old.iter().for_each(|place| scene.pool.distrust(place));
        assert!(scene.pool.is_open());
        drop(new);
        assert_eq!(scene.place().await.unwrap().number(), 3);
    });
}

#[test]
fn uploads_that_stand_still_hold_up_no_newcomer() {
    run(async {
        let scene = Scene::new(2, 100).await;
        let stuck = scene.place().await.unwrap();
        stuck.set_blocked(true);
        assert_eq!(scene.place().await.unwrap().number(), 0, "for a moment");
        scene.timers.tick(Instant::now() + Duration::from_secs(5));
        let other = scene.place().await.unwrap();
        assert_eq!(other.number(), 1);
        // There may be no third, so the one that is stuck is better than none.
        other.set_blocked(true);
        scene.timers.tick(Instant::now() + Duration::from_secs(10));
        assert_eq!(scene.place().await.unwrap().number(), 0);
        other.set_blocked(false);
        assert_eq!(scene.place().await.unwrap().number(), 1);
    });
}

#[test]
fn who_is_no_endpoint_of_http2_is_found_out_when_connecting() {
    run(async {
        let mut scene = Scene::new(9, 1).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        scene.endpoint.address = listener.local_addr().unwrap();
        let answering = async {
            let (mut tcp, _) = listener.accept().await.unwrap();
            let answer = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n";
            tokio::io::AsyncWriteExt::write_all(&mut tcp, answer)
                .await
                .unwrap();
            tcp
        };
        let (_tcp, place) = tokio::join!(answering, scene.place());
        assert!(matches!(place, Err(ConnectError::Tcp(_))));
        scene.settings.timeouts.connect = Duration::from_millis(50);
        assert!(
            matches!(scene.place().await, Err(ConnectError::Timeout)),
            "silent"
        );
    });
}
