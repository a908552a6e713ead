//! Towards the tenants' clusters: endpoints, choosing one, pools of connections.

mod admission;
mod balance;
mod blame;
mod connect;
mod endpoint;
pub mod health;
mod http2;
mod placement;
mod pool;
mod presence;
mod read_ahead;
mod receive_buffer;
mod rest;
mod stream;
mod upload;

pub(crate) use admission::{Admitted, Gate};
pub(crate) use blame::HostId;
pub(crate) use connect::{Wanted, connect};
pub use endpoint::{Endpoint, Named, Retired, Upstream};
pub(crate) use placement::{POD_HEADER, PodReport};
pub(crate) use pool::{
    Active, EndpointState, Http2Lease, Lease, NoEndpoint, Pools, PrivateSlot, Reuse, Tried,
    Verdict, authenticates_connection,
};
pub(crate) use presence::{SESSION_SILENCE, is_gone, patience};
pub(crate) use stream::Stream;
pub(crate) use upload::Upload;
