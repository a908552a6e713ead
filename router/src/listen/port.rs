//! A TCP port. Its route is known without reading anything, so the server may speak first.

use std::net::SocketAddr;
use std::rc::Rc;

use config::route::HostMatch;

use super::proxied;
use crate::forward::passthrough::{self, Passing, Start};
use crate::worker::{ClientSocket, Worker};

pub(crate) async fn serve(mut tcp: ClientSocket, peer: SocketAddr, port: u16, worker: Rc<Worker>) {
    let timer = tcp.timer();
    let (peer, local) = match proxied::read(&mut tcp, peer, &worker, &timer).await {
        Ok(Some(named)) => (named.source, Some(named.destination)),
        Ok(None) => (peer, None),
        Err(_) => return,
    };
    let rule = HostMatch::of_port(port);
    let Some(target) = worker.snapshot().routes.get(&rule).cloned() else {
        tcp.discard_on_close();
        return worker.metrics.refusals.increment("unknown-port");
    };
    let client = Passing {
        tcp,
        peer,
        local,
        name: rule.without_star().into(),
        hello: Vec::new(),
        start: Start::Port,
    };
    passthrough::serve(client, target, worker).await;
}
