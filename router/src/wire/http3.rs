//! The wire format of HTTP/3 (RFC 9114) and QPACK (RFC 9204). The parsers are pure functions, and are fuzzed.

pub(crate) mod control;
pub(crate) mod error;
pub(crate) mod frames;
pub mod fuzz;
pub(crate) mod head;
pub(crate) mod message;
pub(crate) mod qpack;
mod static_table;
#[cfg(test)]
mod tests;
