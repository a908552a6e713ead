//! An HTTP/2 endpoint in plain text that responds from a script, for frame sequences that NGINX does not send.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::Request;
use tokio::sync::oneshot;

/// A listening socket with a script; stops when dropped.
#[derive(Debug)]
pub struct Http2Backend {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Http2Backend {
    /// Listens, allows `streams` streams on each connection, and runs `script` for each request.
    ///
    /// # Errors
    /// If the address is taken.
    pub fn start<S, F>(address: SocketAddr, streams: u32, script: S) -> Result<Self>
    where
        S: Fn(Request<RecvStream>, SendResponse<Bytes>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let listener = TcpListener::bind(address).with_context(|| format!("bind {address}"))?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        let script = Arc::new(script);
        runtime.spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let script = Arc::clone(&script);
                tokio::spawn(async move {
                    let mut builder = h2::server::Builder::new();
                    let handshake = builder.max_concurrent_streams(streams).handshake(tcp);
                    let Ok(mut connection) = handshake.await else {
                        return;
                    };
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        tokio::spawn(script(request, respond));
                    }
                });
            }
        });
        let (stop, stopped) = oneshot::channel();
        Ok(Self {
            stop: Some(stop),
            thread: Some(std::thread::spawn(move || drop(runtime.block_on(stopped)))),
        })
    }
}

impl Drop for Http2Backend {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
