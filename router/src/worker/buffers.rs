//! Buffers that are used again: an idle connection holds none.

use std::cell::RefCell;

use bytes::{Buf, BytesMut};

/// The least room a read is given.
pub(crate) const READ_BYTES: usize = 16 * 1024;
/// The most that is kept of one direction.
pub(crate) const MOST_BYTES: usize = 64 * 1024;
/// The room for a large read: [`MOST_BYTES`] of a body, and its head.
pub(crate) const LARGE_BYTES: usize = MOST_BYTES + 4 * 1024;
/// Unused buffers of [`READ_BYTES`] kept per worker: 4 MiB.
const MOST_KEPT: usize = 256;
/// Unused buffers kept per worker that have grown for a long body: 4 MiB at most.
const MOST_LARGE: usize = 32;

/// An empty buffer whose bytes start well inside a page, for data that rustls will copy.
///
/// rustls copies to five bytes after the start of a page. On AMD Zen 3 and 4, `rep movsb`, which glibc
/// uses for long copies, is many times slower when the source starts just before that page offset.
pub(crate) fn skewed(capacity: usize) -> BytesMut {
    skew(BytesMut::with_capacity(SKEW + capacity))
}

const SKEW: usize = 512;

fn skew(mut buffer: BytesMut) -> BytesMut {
    buffer.resize(SKEW, 0);
    buffer.advance(SKEW);
    buffer
}

/// Unused buffers of one worker.
#[derive(Default)]
pub(crate) struct Buffers {
    usual: RefCell<Vec<BytesMut>>,
    large: RefCell<Vec<BytesMut>>,
}

impl Buffers {
    /// An empty buffer with room for a usual read.
    pub(crate) fn take(&self) -> BytesMut {
        let kept = self.usual.borrow_mut().pop();
        kept.unwrap_or_else(|| BytesMut::with_capacity(READ_BYTES))
    }

    /// An empty buffer for a read of up to [`LARGE_BYTES`].
    #[inline]
    pub(crate) fn take_for(&self, bytes: usize) -> BytesMut {
        if bytes <= READ_BYTES {
            return self.take();
        }
        let kept = self.large.borrow_mut().pop();
        kept.map_or_else(|| skewed(LARGE_BYTES), skew)
    }

    /// Takes a buffer back, whatever it holds.
    pub(crate) fn give(&self, mut buffer: BytesMut) {
        buffer.clear();
        // Moves the start back to the front of the allocation if nobody else holds a part of it.
        let (kept, most) = if buffer.try_reclaim(SKEW + LARGE_BYTES) {
            (&self.large, MOST_LARGE)
        } else if buffer.try_reclaim(READ_BYTES) && buffer.capacity() == READ_BYTES {
            (&self.usual, MOST_KEPT)
        } else {
            return;
        };
        let mut kept = kept.borrow_mut();
        if buffer.capacity() <= 2 * MOST_BYTES && kept.len() < most {
            kept.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_comes_back_empty_and_whole() {
        let buffers = Buffers::default();
        let mut buffer = buffers.take();
        buffer.extend_from_slice(&[1; READ_BYTES]);
        buffer.advance(READ_BYTES - 1);
        buffers.give(buffer);
        assert_eq!(buffers.usual.borrow().len(), 1);
        let buffer = buffers.take();
        assert!(buffer.is_empty() && buffer.capacity() >= READ_BYTES);
    }

    #[test]
    fn a_large_buffer_is_kept_for_responses() {
        let buffers = Buffers::default();
        buffers.give(buffers.take_for(LARGE_BYTES));
        assert_eq!(buffers.take_for(READ_BYTES).capacity(), READ_BYTES);
        assert_eq!(buffers.large.borrow().len(), 1);
        assert_eq!(buffers.take_for(LARGE_BYTES).capacity(), LARGE_BYTES);
    }

    #[test]
    fn what_is_shared_or_was_never_used_is_not_kept() {
        let buffers = Buffers::default();
        let mut buffer = buffers.take();
        buffer.extend_from_slice(&[1; READ_BYTES]);
        let _shared = buffer.split_to(READ_BYTES / 2);
        buffers.give(buffer);
        buffers.give(BytesMut::new());
        assert!(buffers.usual.borrow().is_empty());
    }
}
