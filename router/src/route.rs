//! From the host of a request to the upstream that owns it.
//!
//! Pure: no I/O, no clock. A [`RouteTable`] that is published is never changed; a copy of it is,
//! which shares what stays as it was. A [`snapshot`] joins the tables with the certificates and settings
//! that are in force at the same time.

mod shards;
mod shared_domains;
pub mod snapshot;
mod table;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use shards::Shards;
pub use shared_domains::SharedDomains;
pub use table::{DuplicateOwner, Origin, RouteTable, RouteTarget};
