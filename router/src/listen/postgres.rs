//! The PostgreSQL listener. It agrees to TLS in the server's name, and relays the client to the passthrough route of its ClientHello.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};

use super::https::{passthrough_route, step};
use super::proxied;
use crate::forward::passthrough::{self, Passing, Start};
use crate::tls::{AcceptError, Hello};
use crate::wire::postgres::{self, ACCEPTED, DECLINED, GSSENC_REQUEST, SSL_REQUEST};
use crate::worker::{ClientSocket, Worker};

pub(crate) async fn serve(mut tcp: ClientSocket, peer: SocketAddr, worker: Rc<Worker>) {
    let timer = tcp.timer();
    let (peer, local) = match proxied::read(&mut tcp, peer, &worker, &timer).await {
        Ok(Some(named)) => (named.source, Some(named.destination)),
        Ok(None) => (peer, None),
        Err(_) => return,
    };
    timer.set(worker.settings().timeouts.handshake);
    let begin = async {
        let requests_tls = negotiate(&mut tcp).await?;
        Ok((Hello::read(&mut tcp).await?, requests_tls))
    };
    // Boxed: an open connection does not need the room.
    let Some((hello, requests_tls)) = Box::pin(step(begin, peer, &timer, &worker)).await else {
        return;
    };
    let route = hello.with_server_name(|name| passthrough_route(&tcp, name, &worker));
    let Some((target, name)) = route else {
        worker.metrics.refusals.increment("unknown-database");
        return Box::pin(hello.refuse(&mut tcp)).await;
    };
    let client = Passing {
        tcp,
        peer,
        local,
        name,
        hello: hello.bytes,
        start: Start::Postgres { requests_tls },
    };
    passthrough::serve(client, target, worker).await;
}

/// Reads what precedes the ClientHello. False if nothing does, as with `sslnegotiation=direct`.
async fn negotiate(tcp: &mut ClientSocket) -> Result<bool, AcceptError> {
    let mut request = [0; 8];
    let peeked = poll_fn(|cx| {
        tcp.tcp()
            .poll_peek(cx, &mut ReadBuf::new(&mut request[..1]))
    });
    // A message's length starts with a zero byte.
    if peeked.await.map_err(AcceptError::Io)? == 0 || request[0] != 0 {
        return Ok(false);
    }
    let exchange = async {
        tcp.read_exact(&mut request).await?;
        if request == GSSENC_REQUEST {
            tcp.write_u8(DECLINED).await?;
            tcp.read_exact(&mut request).await?;
        }
        if request == SSL_REQUEST {
            tcp.write_u8(ACCEPTED).await?;
            return Ok(true);
        }
        // The rest of its message is unread, and closing now would reset the connection.
        tcp.expect_input();
        tcp.write_all(&postgres::tls_required()).await?;
        io::Result::Ok(false)
    };
    match exchange.await.map_err(AcceptError::Io)? {
        true => Ok(true),
        false => Err(AcceptError::NotTls { http: false }),
    }
}
