//! Parses and rewrites the heads and bodies of HTTP/1 messages, without I/O.
//!
//! `httparse` finds the fields, and these modules add the stricter checks that an edge proxy needs.
//! Request smuggling (RFC 9112, section 11.2) relies on two parties that read one message differently,
//! so the router never forwards a message that can be read in two ways.
//!
//! - [`scan`] decides whether enough of a head has arrived to parse it.
//! - [`head`] parses a request head, and [`response`] parses an upstream's response head.
//! - [`target`] handles request targets that are not ASCII.
//! - [`body`] finds the end of a body, and decodes and encodes chunks.
//! - [`rewrite`] writes the head that the router forwards.
//! - [`refusal`] lists the reasons to reject a request, each with a status and a stable name for logs.

#![forbid(unsafe_code)]

pub mod body;
mod connection;
mod fields;
#[doc(hidden)]
pub mod fuzz;
pub mod head;
pub mod host;
mod names;
pub mod refusal;
pub mod response;
pub mod rewrite;
pub mod scan;
mod syntax;
pub mod target;
pub mod trailers;

#[cfg(test)]
mod tests;

pub(crate) use names::is_forbidden_in_trailers;

pub use fields::{FieldSlots, MAX_FIELDS};
