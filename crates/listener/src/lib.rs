//! Accepts the TLS connections of the registry's and the broker's APIs. Unauthenticated clients can take neither all
//! connections ([`ConnectionLimits`]) nor all of the thread's time ([`Handshakes`]).

#![forbid(unsafe_code)]

mod connection_limits;
mod handshakes;
mod source;
mod stream;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

pub use self::connection_limits::{ConnectionLimits, Place};
pub use self::handshakes::Handshakes;
pub use self::source::Source;
pub use self::stream::Patient;

/// How long accepting pauses when the process is out of descriptors.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs `serve` for each connection in a task of its own, which is dropped if the connection loses its place.
/// `over_limit` is called for each connection that a limit closes.
pub async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    limits: &Arc<ConnectionLimits>,
    over_limit: impl Fn(),
    serve: impl Fn(TcpStream, SocketAddr, Arc<Place>) -> F,
) -> Infallible {
    loop {
        let (tcp, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an API connection");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let Some((place, has_evicted)) = limits.take(Source::of(peer)) else {
            over_limit();
            tracing::debug!(%peer, "too many API connections");
            continue;
        };
        if has_evicted {
            over_limit();
            tracing::debug!("too many API connections: closing an unauthenticated one");
        }
        if tcp.set_nodelay(true).is_err() {
            continue;
        }
        let place = Arc::new(place);
        let connection = serve(tcp, peer, Arc::clone(&place));
        tokio::spawn(async move {
            tokio::select! {
                () = connection => {}
                () = place.lost() => {}
            }
        });
    }
}
