//! HTTP/2 requests that the h2 crate would reset without telling us.
//!
//! h2 resets a stream whose `:path` is no `http::Uri`, such as `/query?q=up{job="node"}`, which curl
//! sends as it was typed. So such a path is replaced by a short token before h2 sees the frame, and put
//! back when the request is accepted. A token is never longer than the path it replaces in the HPACK
//! table, so h2 keeps every entry that the client may still refer to.
//!
//! Requests are also counted here, so that those which h2 rejects for other reasons can be logged.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use http::Request;
use tokio::io::{AsyncRead, ReadBuf};

use crate::system::delegate::delegate_writes;
use crate::wire::hpack;
use crate::wire::http1::target;

// RFC 9113, sections 3.4, 4.1, 4.2, 6.2 and 6.10.
const PREFACE: usize = 24;
const HEAD: usize = 9;
const MAX_PAYLOAD: usize = 16_384;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// `?` and two digits. No valid path begins with a question mark.
type Token = [u8; 3];
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// Tokens of one [`Ring`].
const TOKENS: usize = DIGITS.len() * DIGITS.len() / 2;
/// What a path costs beyond its bytes; with [`RING_BYTES`] it keeps tokens from being reused too soon.
const ENTRY_BYTES: usize = 64;
/// Far more than an HPACK table and the requests that wait to be accepted.
const RING_BYTES: usize = TOKENS * ENTRY_BYTES;

/// The path of a request as the client sent it, among the extensions of the request.
#[derive(Clone)]
pub(super) struct RawPath(pub(super) Arc<str>);

/// What the reading end of a connection tells the end that accepts its requests.
#[derive(Default)]
pub(super) struct RawPaths {
    /// Paths that are used once and paths of the HPACK table, so that the first do not push out the second.
    rings: RefCell<[Ring; 2]>,
    /// Requests that h2 has processed and that are neither accepted nor reported, so far as it is known.
    unaccounted: Cell<isize>,
}

#[derive(Default)]
struct Ring {
    paths: VecDeque<(Token, RawPath)>,
    bytes: usize,
    next: usize,
}

impl RawPaths {
    /// To be called for each request that h2 accepted. Gives it its path back.
    pub(super) fn restore<B>(&self, request: &mut Request<B>) {
        self.unaccounted.set(self.unaccounted.get() - 1);
        let path = request.uri().path_and_query().map_or("", |it| it.as_str());
        if !path.starts_with('?') {
            return;
        }
        let rings = self.rings.borrow();
        let mut paths = rings.iter().flat_map(|ring| ring.paths.iter().rev());
        if let Some((_, raw)) = paths.find(|(token, _)| token == path.as_bytes()) {
            request.extensions_mut().insert(raw.clone());
        }
    }

    /// How many requests h2 has rejected since the last call. To be called when it has none to accept.
    pub(super) fn take_rejected(&self) -> usize {
        let rejected = self.unaccounted.get().max(0);
        self.unaccounted.set(self.unaccounted.get() - rejected);
        rejected.unsigned_abs()
    }

    fn keep(&self, path: &[u8], indexed: bool) -> Token {
        let ring = &mut self.rings.borrow_mut()[usize::from(indexed)];
        let number = ring.next + usize::from(indexed) * TOKENS;
        ring.next = (ring.next + 1) % TOKENS;
        let token = [
            b'?',
            DIGITS[number / DIGITS.len()],
            DIGITS[number % DIGITS.len()],
        ];
        let path = RawPath(target::to_utf8(path).into());
        ring.bytes += path.0.len() + ENTRY_BYTES;
        ring.paths.push_back((token, path));
        while ring.bytes > RING_BYTES
            && let Some((_, oldest)) = ring.paths.pop_front()
        {
            ring.bytes -= oldest.0.len() + ENTRY_BYTES;
        }
        token
    }
}

/// A client's connection on which unusual paths are replaced. Other frames pass without a copy.
pub(super) struct Replacing<C> {
    io: C,
    paths: Rc<RawPaths>,
    frames: Frames,
    /// Read and not examined yet; begins with a frame.
    held: BytesMut,
    /// Examined and not passed on yet.
    ready: BytesMut,
}

/// The position in the stream of frames.
struct Frames {
    /// Bytes that pass before the next frame begins.
    left: usize,
    last_stream: u32,
    /// Requests whose header block has passed since h2 last asked for more.
    requests: isize,
}

/// A HEADERS frame with an unusual path.
struct Unusual {
    frame_bytes: usize,
    /// Of the value in the frame.
    place: Range<usize>,
    path: Vec<u8>,
    indexed: bool,
}

impl Frames {
    /// How many of `bytes` pass unchanged. What follows is incomplete, or the frame that is returned.
    fn scan(&mut self, bytes: &[u8]) -> (usize, Option<Unusual>) {
        let mut at = 0;
        loop {
            let skipped = self.left.min(bytes.len() - at);
            (at, self.left) = (at + skipped, self.left - skipped);
            let Some(head) = bytes[at..].first_chunk::<HEAD>() else {
                return (at, None);
            };
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let stream = u32::from_be_bytes([head[5] & 0x7f, head[6], head[7], head[8]]);
            if matches!(head[3], HEADERS | CONTINUATION) && length <= MAX_PAYLOAD {
                let Some(frame) = bytes.get(at..at + HEAD + length) else {
                    return (at, None);
                };
                if head[4] & END_HEADERS != 0 && stream > self.last_stream {
                    self.last_stream = stream;
                    self.requests += 1;
                }
                if head[3] == HEADERS
                    && let Some(unusual) = unusual(frame)
                {
                    return (at, Some(unusual));
                }
            }
            self.left = HEAD + length;
        }
    }
}

fn unusual(frame: &[u8]) -> Option<Unusual> {
    let has = |flag| usize::from(frame[4] & flag != 0);
    let start = HEAD + has(PADDED) + 5 * has(PRIORITY);
    let padding = has(PADDED) * usize::from(*frame.get(HEAD)?);
    let field = hpack::find_path(frame.get(start..frame.len().checked_sub(padding)?)?)?;
    let path = field.unusual()?;
    (!field.indexed || path.len() >= size_of::<Token>()).then(|| Unusual {
        frame_bytes: frame.len(),
        place: start + field.value_range.start..start + field.value_range.end,
        indexed: field.indexed,
        path,
    })
}

impl<C> Replacing<C> {
    pub(super) fn new(io: C, paths: Rc<RawPaths>) -> Self {
        Self {
            io,
            paths,
            frames: Frames {
                left: PREFACE,
                last_stream: 0,
                requests: 0,
            },
            held: BytesMut::new(),
            ready: BytesMut::new(),
        }
    }

    /// Moves what is complete from `held` to `ready`.
    fn examine(&mut self) {
        loop {
            let (passed, unusual) = self.frames.scan(&self.held);
            self.ready.extend_from_slice(&self.held[..passed]);
            self.held.advance(passed);
            let Some(Unusual {
                frame_bytes,
                place,
                path,
                indexed,
            }) = unusual
            else {
                break;
            };
            let [mark, high, low] = self.paths.keep(&path, indexed);
            let value = [size_of::<Token>() as u8, mark, high, low];
            let length = (frame_bytes - HEAD - place.len() + value.len()) as u32;
            self.ready.extend_from_slice(&length.to_be_bytes()[1..]);
            self.ready.extend_from_slice(&self.held[3..place.start]);
            self.ready.extend_from_slice(&value);
            self.ready
                .extend_from_slice(&self.held[place.end..frame_bytes]);
            self.held.advance(frame_bytes);
        }
        if self.held.is_empty() {
            self.held = BytesMut::new();
        }
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Replacing<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.ready.is_empty() {
            // h2 reads only when it has processed every complete frame that it has.
            let unaccounted = &this.paths.unaccounted;
            unaccounted.set(unaccounted.get() + std::mem::take(&mut this.frames.requests));
            let before = buf.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            let read = &buf.filled()[before..];
            let passed = if this.held.is_empty() {
                this.frames.scan(read).0
            } else {
                0
            };
            if passed == read.len() {
                return Poll::Ready(Ok(()));
            }
            this.held.extend_from_slice(&read[passed..]);
            buf.set_filled(before + passed);
            this.examine();
            if passed > 0 {
                return Poll::Ready(Ok(()));
            }
        }
        let next = this.ready.len().min(buf.remaining());
        buf.put_slice(&this.ready[..next]);
        this.ready.advance(next);
        if this.ready.is_empty() {
            this.ready = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

delegate_writes!(Replacing);

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// A client's bytes for GETs of these paths. It refers to its HPACK table wherever it can.
    fn requests(paths: &[(String, bool, bool)]) -> Vec<u8> {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        let mut table = VecDeque::<&str>::new();
        for (number, (path, indexed, padded)) in paths.iter().enumerate() {
            let mut block = vec![0x82, 0x87];
            if let Some(at) = table.iter().take(60).position(|it| it == path) {
                block.push(0x80 + 62 + at as u8);
            } else {
                block.extend([if *indexed { 0x44 } else { 0x04 }, path.len() as u8]);
                block.extend(path.bytes());
                if *indexed {
                    table.push_front(path);
                }
                while table.iter().map(|it| it.len() + 37).sum::<usize>() > 4096 {
                    table.pop_back();
                }
            }
            let mut flags = END_HEADERS | 1;
            if *padded {
                flags |= PADDED | PRIORITY;
                block = [&[2, 0, 0, 0, 0, 16], &block[..], &[0, 0]].concat();
            }
            bytes.extend([0, 0, block.len() as u8, HEADERS, flags]);
            bytes.extend((2 * number as u32 + 1).to_be_bytes());
            bytes.extend(block);
        }
        bytes
    }

    /// The paths that h2 accepts when `sent` arrives in pieces of this size.
    async fn accepted(sent: Vec<u8>, piece: usize, count: usize) -> Vec<String> {
        let (near, far) = tokio::io::duplex(piece);
        let (mut from_server, mut to_server) = tokio::io::split(far);
        tokio::spawn(async move { to_server.write_all(&sent).await });
        tokio::spawn(
            async move { tokio::io::copy(&mut from_server, &mut tokio::io::sink()).await },
        );
        let raw = Rc::new(RawPaths::default());
        let mut connection = h2::server::handshake(Replacing::new(near, Rc::clone(&raw)))
            .await
            .unwrap();
        let mut paths = Vec::new();
        while paths.len() < count {
            let (mut request, _) = connection.accept().await.unwrap().unwrap();
            raw.restore(&mut request);
            paths.push(match request.extensions().get::<RawPath>() {
                Some(RawPath(path)) => path.to_string(),
                None => request.uri().to_string(),
            });
        }
        assert_eq!(raw.take_rejected(), 0);
        paths
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn every_path_arrives_however_it_is_indexed_and_cut(
            paths in vec(("/q[a<]{1,3}|/q\\?[a\"ü]{30,50}", any::<bool>(), any::<bool>()), 1..200),
            piece in prop_oneof![1..40usize, Just(1 << 16)],
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let got = runtime.block_on(accepted(requests(&paths), piece, paths.len()));
            prop_assert!(got.iter().eq(paths.iter().map(|it| &it.0)), "{got:?}");
        }
    }
}
