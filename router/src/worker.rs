//! What everything on one core shares: timers, pools, buffers, counters. Workers share the snapshot and
//! nothing else, so a request takes no lock and wakes no other thread.

mod buffers;
mod closing;
mod connections;
mod context;
mod socket;

pub(crate) use buffers::{Buffers, LARGE_BYTES, MOST_BYTES, READ_BYTES, skewed};
pub(crate) use closing::SILENCE;
pub(crate) use context::Worker;
pub(crate) use socket::ClientSocket;
