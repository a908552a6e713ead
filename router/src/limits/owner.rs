//! The owner of several tenants, whose use of a shared resource counts together.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use super::Usage;
use super::tenant::AtomicLimits;

/// One owner's limits and counters, over all workers.
#[derive(Debug)]
pub(crate) struct Owner {
    /// `owner:NAME`, which no tenant can be called.
    pub(crate) key: Arc<str>,
    pub(crate) limits: AtomicLimits,
    pub(crate) usage: Usage,
    /// Open connections to the endpoints of its tenants.
    pub(crate) sockets: AtomicUsize,
}

impl Owner {
    pub(super) fn new(name: &str) -> Self {
        Self {
            key: format!("owner:{name}").into(),
            limits: AtomicLimits::default(),
            usage: Usage::default(),
            sockets: AtomicUsize::new(0),
        }
    }
}
