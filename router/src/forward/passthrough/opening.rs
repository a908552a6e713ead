//! The start of a relayed connection, while another endpoint can still take it over.
//!
//! Until an endpoint has sent something, the client cannot tell which one it has, and an endpoint counts as working only from its
//! first byte. But one that has been sent application data may have acted on it, so no other endpoint gets that data.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::delivery::until_delivered;
use super::relay::COPY_BYTES;
use crate::forward::failure::Failure;
use crate::limits::buffers;
use crate::timers::Timer;
use crate::upstream::Stream;
use crate::worker::ClientSocket;

/// What an endpoint did first.
pub(super) enum Opened {
    /// It sent these bytes.
    Replied(Vec<u8>),
    /// It closed its side before the client had sent anything. It is broken, or it only ever reads.
    Closed,
    /// It sent nothing, and may have processed the client's data.
    Silent,
}

/// Whether these TLS records have early data, which is an application's (RFC 8446, section 2.3).
pub(super) fn has_early_data(mut records: &[u8]) -> bool {
    const APPLICATION_DATA: u8 = 23;
    loop {
        match records {
            [APPLICATION_DATA, ..] => return true,
            [_, _, _, high, low, rest @ ..] => {
                let length = usize::from(u16::from_be_bytes([*high, *low]));
                records = rest.get(length..).unwrap_or_default();
            }
            _ => return false,
        }
    }
}

/// Sends `opening`, and returns the first bytes of the endpoint's reply.
pub(super) async fn exchange(
    endpoint: &mut Stream,
    opening: &[u8],
    timer: &Timer,
) -> Result<Vec<u8>, Failure> {
    send(endpoint, opening, timer).await?;
    let mut reply = Vec::with_capacity(COPY_BYTES);
    tokio::select! {
        biased;
        read = endpoint.read_buf(&mut reply) => match read {
            Ok(0) => Err(Failure::UpstreamGone),
            Ok(_) => Ok(reply),
            Err(error) => Err(Failure::of_upstream(&error)),
        },
        () = timer.expired() => Err(Failure::UpstreamStalled),
    }
}

/// Opens a TCP port's connection, on which either side may speak first, or only one at all. `received` gets the data that
/// the client sends meanwhile.
pub(super) async fn relay_until_reply(
    client: &mut ClientSocket,
    endpoint: &mut Stream,
    header: &[u8],
    received: &mut Vec<u8>,
    timer: &Timer,
) -> Result<Opened, Failure> {
    send(endpoint, header, timer).await?;
    let mut reply = Vec::with_capacity(1 << 10);
    let mut has_client_closed = false;
    while received.len() < COPY_BYTES {
        let forwarded = received.len();
        received.reserve(1 << 10);
        tokio::select! {
            biased;
            read = endpoint.read_buf(&mut reply) => return match read {
                Ok(0) if received.is_empty() => Ok(Opened::Closed),
                Ok(0) => confirm_delivery(endpoint).await.map(|()| Opened::Silent),
                Ok(_) => Ok(Opened::Replied(reply)),
                Err(error) => Err(error),
            }.map_err(|error| Failure::of_upstream(&error)),
            read = client.read_buf(received), if !has_client_closed => match read {
                // A port scanner says nothing about the endpoint.
                Ok(0) if received.is_empty() => break,
                Ok(0) => {
                    has_client_closed = true;
                    // The next read reports an endpoint that is gone.
                    let _ = endpoint.shutdown().await;
                }
                Ok(_) => send(endpoint, &received[forwarded..], timer).await?,
                Err(_) => return Err(Failure::ClientGone),
            },
            () = timer.expired() => break,
        }
    }
    Ok(Opened::Silent)
}

/// Fails if an endpoint that has closed its side did not take the data. Its kernel then responds with a reset.
async fn confirm_delivery(endpoint: &Stream) -> io::Result<()> {
    until_delivered(|| buffers::unsent_bytes(endpoint.tcp())).await;
    endpoint.tcp().take_error()?.map_or(Ok(()), Err)
}

pub(super) async fn send(endpoint: &mut Stream, data: &[u8], timer: &Timer) -> Result<(), Failure> {
    let write = async {
        endpoint.write_all(data).await?;
        endpoint.flush().await
    };
    tokio::select! {
        biased;
        written = write => written.map_err(|error| Failure::of_upstream(&error)),
        () = timer.expired() => Err(Failure::UpstreamStalled),
    }
}
