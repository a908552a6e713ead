//! The PostgreSQL listener. It agrees to TLS in the server's name, and relays the client to the passthrough route of its ClientHello.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};

use super::https::{passthrough_route, step};
use super::proxied;
use crate::forward::passthrough::{self, CancelRequest, Passing, Start, postgres_clients};
use crate::tls::{AcceptError, Hello};
use crate::wire::postgres::{self, ACCEPTED, DECLINED, GSSENC_REQUEST, SSL_REQUEST};
use crate::worker::{ClientSocket, Worker};

/// What a client sends first.
enum Request {
    /// It starts a session. Without an SSLRequest, it uses `sslnegotiation=direct`.
    Session { requests_tls: bool },
    /// The whole CancelRequest.
    Cancel(Vec<u8>),
}

pub(crate) async fn serve(mut tcp: ClientSocket, peer: SocketAddr, worker: Rc<Worker>) {
    let timer = tcp.timer();
    let (peer, local) = match proxied::read(&mut tcp, peer, &worker, &timer).await {
        Ok(Some(named)) => (named.source, Some(named.destination)),
        Ok(None) => (peer, None),
        Err(_) => return,
    };
    timer.set(worker.settings().timeouts.handshake);
    // Boxed: an open connection does not need the room.
    let requests_tls =
        match Box::pin(step(negotiate(&mut tcp, peer.ip()), peer, &timer, &worker)).await {
            Some(Request::Session { requests_tls }) => requests_tls,
            Some(Request::Cancel(message)) => {
                let request = CancelRequest {
                    socket: tcp,
                    peer,
                    local,
                    message,
                };
                return Box::pin(request.forward(&worker)).await;
            }
            None => return,
        };
    let Some(hello) = Box::pin(step(Hello::read(&mut tcp), peer, &timer, &worker)).await else {
        return;
    };
    let route = hello.with_server_name(|name| passthrough_route(&tcp, name, &worker));
    let Some((target, name)) = route else {
        worker.metrics.refusals.increment("unknown-database");
        postgres_clients::note_refusal(peer.ip());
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

/// Reads what precedes the ClientHello.
async fn negotiate(tcp: &mut ClientSocket, client: IpAddr) -> Result<Request, AcceptError> {
    let mut request = [0; 8];
    let peeked = poll_fn(|cx| {
        tcp.tcp()
            .poll_peek(cx, &mut ReadBuf::new(&mut request[..1]))
    });
    // A message's length starts with a zero byte.
    if peeked.await.map_err(AcceptError::Io)? == 0 || request[0] != 0 {
        return Ok(Request::Session {
            requests_tls: false,
        });
    }
    let exchange = async {
        tcp.read_exact(&mut request).await?;
        if request == GSSENC_REQUEST {
            tcp.write_u8(DECLINED).await?;
            tcp.read_exact(&mut request).await?;
        }
        if request == SSL_REQUEST {
            tcp.write_u8(ACCEPTED).await?;
            return Ok(Some(Request::Session { requests_tls: true }));
        }
        if let Some(rest) = postgres::cancel_request_rest(request) {
            let mut message = request.to_vec();
            message.resize(request.len() + rest, 0);
            tcp.read_exact(&mut message[request.len()..]).await?;
            return Ok(Some(Request::Cancel(message)));
        }
        // The rest of its message is unread, and closing now would reset the connection.
        tcp.expect_input();
        tcp.write_all(&postgres::tls_required(postgres_clients::was_refused(
            client,
        )))
        .await?;
        io::Result::Ok(None)
    };
    let request = exchange.await.map_err(AcceptError::Io)?;
    request.ok_or(AcceptError::NotTls { http: false })
}
