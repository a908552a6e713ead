//! Uploads that clients abandon once their answer has begun.
//!
//! curl, told that an upload is refused, sends no more of it and ends the stream, short of the length
//! that it announced. h2 takes such a request for malformed and resets the stream (RFC 9113, section
//! 8.1.1), and the client loses what is left of the answer. So the frame that ends it is stripped of
//! that flag before h2 sees it: the stream then ends with its answer, like that of a client that
//! sends on. Whether all of such a body has come, its length tells.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use crate::system::delegate::delegate_writes;

// RFC 9113, sections 3.4, 4.1 and 6.1.
const PREFACE: usize = 24;
const HEAD: usize = 9;
const DATA: u8 = 0;
const END_STREAM: u8 = 1;

/// The streams of a connection that are being answered while their body, of an announced length, may
/// still come.
#[derive(Clone, Default)]
pub(crate) struct Answered(Rc<RefCell<Vec<u32>>>);

impl Answered {
    /// Adds a stream until the result is dropped.
    pub(crate) fn begin(&self, stream: u32) -> Answering {
        self.0.borrow_mut().push(stream);
        Answering(self.clone(), stream)
    }

    fn contains(&self, stream: u32) -> bool {
        self.0.borrow().contains(&stream)
    }
}

/// One of them.
pub(crate) struct Answering(Answered, u32);

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.0.borrow_mut().retain(|stream| *stream != self.1);
    }
}

/// A client's connection of HTTP/2 on which abandoned uploads do not end.
pub(crate) struct Unended<C> {
    io: C,
    answered: Answered,
    /// Bytes that are still to come before the next frame's head.
    left: usize,
    /// A head that came in pieces: so much of it is here, and so much has been passed on.
    head: [u8; HEAD],
    here: usize,
    passed: usize,
}

impl<C> Unended<C> {
    pub(crate) fn new(io: C, answered: Answered) -> Self {
        Self {
            io,
            answered,
            left: PREFACE,
            head: [0; HEAD],
            here: 0,
            passed: 0,
        }
    }

    /// Goes through the frames in `read`. How many bytes there are before a head that is not whole.
    fn look(&mut self, read: &mut [u8]) -> usize {
        let mut at = self.skip(read.len());
        while let Some(head) = read.get_mut(at..at + HEAD) {
            self.left = look_at(head, &self.answered);
            at += HEAD;
            at += self.skip(read.len() - at);
        }
        at
    }

    /// Bytes of a payload among the next `most`.
    fn skip(&mut self, most: usize) -> usize {
        let skipped = self.left.min(most);
        self.left -= skipped;
        skipped
    }
}

/// Takes the end off a frame that must not have it. The length of its payload.
fn look_at(head: &mut [u8], answered: &Answered) -> usize {
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |number, byte| number << 8 | u32::from(*byte))
    };
    if head[3] == DATA
        && head[4] & END_STREAM != 0
        && answered.contains(number(&head[5..]) & (u32::MAX >> 1))
    {
        head[4] &= !END_STREAM;
    }
    number(&head[..3]) as usize
}

impl<C: AsyncRead + Unpin> AsyncRead for Unended<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.here == 0 {
            let before = buf.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            let read = &mut buf.filled_mut()[before..];
            let whole = this.look(read);
            let rest = &read[whole..];
            this.head[..rest.len()].copy_from_slice(rest);
            this.here = rest.len();
            buf.set_filled(before + whole);
            if whole > 0 || this.here == 0 {
                return Poll::Ready(Ok(()));
            }
        }
        while this.here < HEAD {
            let mut head = ReadBuf::new(&mut this.head[this.here..]);
            ready!(Pin::new(&mut this.io).poll_read(cx, &mut head))?;
            let read = head.filled().len();
            if read == 0 {
                // The end. Nobody needs a piece of a head.
                return Poll::Ready(Ok(()));
            }
            this.here += read;
            if this.here == HEAD {
                this.left = look_at(&mut this.head, &this.answered);
            }
        }
        let next = buf.remaining().min(HEAD - this.passed);
        buf.put_slice(&this.head[this.passed..][..next]);
        this.passed += next;
        if this.passed == HEAD {
            (this.here, this.passed) = (0, 0);
        }
        Poll::Ready(Ok(()))
    }
}

delegate_writes!(Unended);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::future::poll_fn;
    use tokio::io::AsyncWriteExt;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
        [head, payload.to_vec()].concat()
    }

    /// Sends `sent` in pieces of these sizes, and reads it in others.
    async fn through(
        sent: &[u8],
        pieces: &[usize],
        reads: &[usize],
        answered: Answered,
    ) -> Vec<u8> {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut near = Unended::new(near, answered);
        let (mut received, mut rest) = (Vec::new(), sent);
        let mut reads = reads.iter().cycle();
        for piece in pieces.iter().cycle() {
            let (piece, after) = rest.split_at(rest.len().min(*piece));
            rest = after;
            far.write_all(piece).await.unwrap();
            if rest.is_empty() {
                far.shutdown().await.unwrap();
            }
            loop {
                let mut space = vec![0; *reads.next().unwrap()];
                let mut buf = ReadBuf::new(&mut space);
                let read = poll_fn(|cx| {
                    Poll::Ready(
                        Pin::new(&mut near)
                            .poll_read(cx, &mut buf)
                            .map(Result::unwrap),
                    )
                });
                if read.await.is_pending() {
                    break;
                }
                if buf.filled().is_empty() {
                    return received;
                }
                received.extend_from_slice(buf.filled());
            }
        }
        unreachable!("no piece is empty")
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn only_answered_uploads_lose_their_end(
            frames in prop::collection::vec(
                (0..3u8, any::<u8>(), 1..6u32, prop::collection::vec(any::<u8>(), 0..40)),
                0..20,
            ),
            pieces in prop::collection::vec(1..60usize, 1..10),
            reads in prop::collection::vec(1..60usize, 1..10),
        ) {
            let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
            let (mut sent, mut expected) = (preface.clone(), preface);
            for (kind, flags, stream, payload) in &frames {
                sent.extend(frame(*kind, *flags, *stream, payload));
                let left = match (*kind, *stream) {
                    (DATA, 3 | 5) => flags & !END_STREAM,
                    _ => *flags,
                };
                expected.extend(frame(*kind, left, *stream, payload));
            }
            let answered = Answered::default();
            let _those = [answered.begin(3), answered.begin(5)];
            drop(answered.begin(1));
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            // What is read here is read in one go: with a budget, tokio would say for ever that nothing has come.
            let read = tokio::task::unconstrained(through(&sent, &pieces, &reads, answered));
            let received = runtime.block_on(read);
            prop_assert_eq!(received, expected);
        }
    }
}
