//! HTTP/3 by the harness's client, with one task for each request.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use harness::ca::Ca;
use harness::clients::any::{Version, body};
use harness::clients::http3::{H3Connection, Quic};
use harness::edge::HOST;
use harness::wait::PATIENCE;
use http::Request;
use http_body_util::BodyExt as _;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::{Chunk, RequestId, Transport};
use crate::resource::Resource;

/// Far more than any line here holds, so flow control limits no response.
const STREAM_WINDOW_BYTES: u32 = 6 << 20;

/// Its tasks run only during [`Transport::receive`].
pub(super) struct Http3Transport {
    connection: H3Connection,
    sender: UnboundedSender<Result<Chunk>>,
    chunks: UnboundedReceiver<Result<Chunk>>,
    runtime: Runtime,
}

impl Http3Transport {
    pub(super) fn open(ca: &Ca, address: SocketAddr) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let tls = Version::H3.tls(ca);
        let quic = runtime.block_on(Quic::connect(&tls, address, HOST, STREAM_WINDOW_BYTES))?;
        let connection = runtime.block_on(H3Connection::new(quic))?;
        let (sender, chunks) = unbounded_channel();
        Ok(Self {
            connection,
            sender,
            chunks,
            runtime,
        })
    }
}

impl Transport for Http3Transport {
    fn request(&mut self, id: RequestId, resource: Resource) -> Result<()> {
        let connection = self.connection.clone();
        let sender = self.sender.clone();
        self.runtime.spawn(async move {
            if let Err(error) = fetch(connection, id, resource, &sender).await {
                // The receiver is gone if the connection was closed on purpose.
                let _ = sender.send(Err(error));
            }
        });
        Ok(())
    }

    fn receive(&mut self) -> Result<Chunk> {
        let chunk = async { timeout(PATIENCE, self.chunks.recv()).await };
        let chunk = self.runtime.block_on(chunk);
        let chunk = chunk.context("the server sends nothing")?;
        chunk.expect("the transport keeps a sender")
    }
}

impl Drop for Http3Transport {
    /// Closes the connection, so that the server sends nothing into the next measurement.
    fn drop(&mut self) {
        self.runtime.block_on(self.connection.quic.clone().close());
    }
}

async fn fetch(
    mut connection: H3Connection,
    id: RequestId,
    resource: Resource,
    sender: &UnboundedSender<Result<Chunk>>,
) -> Result<()> {
    let report = |bytes, is_last| {
        let chunk = Chunk {
            request: id,
            bytes,
            is_last,
        };
        let sent = sender.send(Ok(chunk));
        sent.ok().context("the connection is closed")
    };
    let request = Request::get(format!("https://{HOST}/{}", resource.file_name()))
        .header("priority", resource.priority().header)
        .body(body(""))?;
    let mut response = connection.send(request).await?.into_body();
    while let Some(frame) = response.frame().await {
        if let Some(data) = frame?.data_ref() {
            report(data.len(), false)?;
        }
    }
    report(0, true)
}
