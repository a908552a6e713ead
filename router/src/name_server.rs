//! The authoritative name server of the zone in `dns:`, on a thread of its own.
//!
//! Every name in the zone has the addresses of the routers that serve, and the DNS-01 challenges of current orders have their TXT
//! records. An answer depends only on `router.yaml`, the snapshot and this router's own health checks, so it never waits for the
//! store. The server does not recurse or forward, and a rate limit keeps it from amplifying spoofed traffic.

mod limit;
mod peers;
mod responder;
mod sockets;
mod zone;

use std::rc::Rc;
use std::sync::Arc;

use anyhow::Context as _;
use config::router::ServedZone;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, LocalSet};

use self::responder::Responder;
use crate::control::Control;
use crate::observe::metrics::Metrics;

/// The server runs until this is dropped.
pub(crate) struct NameServer {
    _stop: oneshot::Sender<()>,
}

/// Binds the addresses and starts the thread. `is_ready` tells whether this router should get clients. The thread calls `stopped`
/// when the [`NameServer`] is dropped, and only drops that function if it fails.
///
/// # Errors
/// An address cannot be bound.
pub(crate) fn start(
    config: &ServedZone,
    has_shared_store: bool,
    control: &Arc<Control>,
    metrics: &Arc<Metrics>,
    is_ready: impl Fn() -> bool + Send + 'static,
    stopped: impl FnOnce() + Send + 'static,
) -> anyhow::Result<NameServer> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut bound = Vec::new();
    for &address in &config.addresses {
        let _context = runtime.enter();
        let sockets = sockets::bind(address);
        bound.push(sockets.with_context(|| format!("dns.addresses: cannot listen on {address}"))?);
    }
    let responder = Responder::new(
        config,
        has_shared_store,
        Arc::clone(control),
        Arc::clone(metrics),
    )?;
    let (stop, stop_requested) = oneshot::channel();
    let serve = move || {
        let responder = Rc::new(responder);
        let all = async {
            let mut tasks = JoinSet::new();
            let checked = Rc::clone(&responder);
            tasks.spawn_local(async move { checked.check_routers(is_ready).await });
            // Otherwise the first responses after an upgrade would name only this router.
            tokio::time::sleep(peers::FIRST_ROUND).await;
            for (udp, tcp) in bound {
                tasks.spawn_local(sockets::serve_udp(udp, Rc::clone(&responder)));
                tasks.spawn_local(sockets::serve_tcp(tcp, Rc::clone(&responder)));
            }
            tokio::select! {
                _ = stop_requested => stopped(),
                _ = tasks.join_next() => {}
            }
        };
        LocalSet::new().block_on(&runtime, all);
    };
    std::thread::Builder::new()
        .name("dns".to_owned())
        .spawn(serve)
        .context("cannot start the name server's thread")?;
    Ok(NameServer { _stop: stop })
}
