//! Forwards a PostgreSQL cancel request that came without TLS, and so without a host name.

use std::net::SocketAddr;

use tokio::io::AsyncReadExt as _;

use super::postgres_clients::{Database, only_database};
use super::{RELAYED, opening, proxy_header};
use crate::forward::log::Transaction;
use crate::forward::policy;
use crate::forward::respond::Answer;
use crate::observe::metrics::ClientProtocol;
use crate::upstream::{Wanted, connect};
use crate::wire::http1::head::Framing;
use crate::worker::{ClientSocket, Worker};

/// A cancel request and its sender.
pub(crate) struct CancelRequest {
    pub(crate) socket: ClientSocket,
    pub(crate) peer: SocketAddr,
    /// The address that the client connected to, if a load balancer named one.
    pub(crate) local: Option<SocketAddr>,
    pub(crate) message: Vec<u8>,
}

impl CancelRequest {
    /// Sends the request to each endpoint with which its address has a session. A server ignores a key that is not its own.
    pub(crate) async fn forward(self, worker: &Worker) {
        let database = only_database(self.peer.ip());
        let mut log = Transaction::begin(ClientProtocol::Passthrough);
        if worker.settings().access_log {
            log.passed(self.peer, database.as_ref().map_or("", |it| &it.name));
        }
        let result = match &database {
            Some(database) => self.send(database, worker, &mut log).await,
            None => Err(Answer::new(404, "cancel-without-database")),
        };
        match result {
            Ok(()) => log.responded(RELAYED),
            Err(answer) => log.answered(worker, answer, 0),
        }
        log.end(worker);
    }

    async fn send(
        &self,
        database: &Database,
        worker: &Worker,
        log: &mut Transaction,
    ) -> Result<(), Answer> {
        let gate = log.routed(&database.route, &database.name, &self.socket, worker);
        let (admitted, settings) = policy::admit(
            &gate,
            worker.settings(),
            &database.route,
            self.peer.ip(),
            Framing::None,
        )?;
        let mut data = proxy_header(admitted.upstream(), &self.socket, self.peer, self.local)?;
        data.extend_from_slice(&self.message);
        let timer = self.socket.timer();
        let mut result = Err(Answer::new(503, "upstream-connect-failed"));
        for endpoint in &database.endpoints {
            let Ok(mut stream) = connect(endpoint, Wanted::Http1, settings.timeouts.connect).await
            else {
                continue;
            };
            log.attempted(worker, endpoint.address, false);
            timer.set(settings.timeouts.handshake);
            if opening::send(&mut stream, &data, &timer).await.is_ok() {
                // The server closes once it has acted. A client that learnt of that earlier could have its next query cancelled.
                tokio::select! {
                    _ = stream.read_u8() => {}
                    () = timer.expired() => {}
                }
                result = Ok(());
            }
        }
        result
    }
}
