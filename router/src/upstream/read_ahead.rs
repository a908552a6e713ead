//! Large reads below TLS. rustls asks for 4 KiB at first, and for at most one record later.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use crate::system::delegate::delegate_writes;

const AHEAD_BYTES: usize = 64 * 1024;

/// Reads ahead only after a read that filled its buffer, so short responses are not copied and an idle connection holds no memory.
pub(crate) struct ReadAhead<IO> {
    pub(super) io: IO,
    /// The size of a large read.
    pub(super) limit: usize,
    ahead: BytesMut,
    expects_more: bool,
}

impl<IO> ReadAhead<IO> {
    pub(super) fn new(io: IO) -> Self {
        Self {
            io,
            limit: AHEAD_BYTES,
            ahead: BytesMut::new(),
            expects_more: false,
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.ahead.capacity()
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for ReadAhead<IO> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self {
            io,
            limit,
            ahead,
            expects_more,
        } = self.get_mut();
        if ahead.is_empty() {
            if !std::mem::take(expects_more) {
                ready!(Pin::new(io).poll_read(cx, buf))?;
                *expects_more = buf.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut read = BytesMut::with_capacity(*limit);
            *expects_more = ready!(pin!(io.read_buf(&mut read)).poll(cx))? == *limit;
            *ahead = read;
        }
        let length = ahead.len().min(buf.remaining());
        buf.put_slice(&ahead[..length]);
        ahead.advance(length);
        if ahead.is_empty() {
            *ahead = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

delegate_writes!(ReadAhead);

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::{AHEAD_BYTES, ReadAhead};

    #[tokio::test]
    async fn bytes_arrive_in_order_with_few_reads_and_no_buffer_is_kept() {
        for (length, expected) in [
            (0, 0),
            (100, 1),
            (4096, 1),
            (4097, 2),
            (4096 + AHEAD_BYTES, 2),
            (200_000, 4),
        ] {
            let sent = Vec::from_iter((0..length).map(|it| (it % 251) as u8));
            let mut reader = ReadAhead::new(&sent[..]);
            let (mut received, mut chunk, mut reads, mut left) = (Vec::new(), [0; 4096], 0, length);
            while let count @ 1.. = reader.read(&mut chunk).await.unwrap() {
                received.extend_from_slice(&chunk[..count]);
                reads += usize::from(reader.io.len() < left);
                left = reader.io.len();
            }
            assert_eq!(
                (received == sent, reads, reader.ahead.capacity()),
                (true, expected, 0)
            );
        }
    }
}
