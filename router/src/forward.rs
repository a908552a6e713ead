//! The request path: a client's request in, an endpoint's answer out.
//!
//! `h1`, `h2` and `h3` read clients' requests, and `stream` is one stream of the last two. `decide` says where a request goes.
//! `exchange` forwards it between two `adapters`, one for the client's protocol and one for the endpoint's.

mod abandoned;
mod adapters;
mod admission;
mod alt_svc;
mod attempts;
mod batch;
mod cancellations;
mod cdn;
mod client;
mod client_check;
mod coalesce;
mod cookies;
mod decide;
mod edits;
mod exchange;
mod failure;
pub(crate) mod h1;
pub(crate) mod h2;
mod h2_request;
pub(crate) mod h3;
mod ids;
mod linger;
mod log;
pub(crate) mod passthrough;
mod peer;
pub(crate) mod policy;
mod raw_paths;
mod respond;
mod send_buffer;
mod stream;
mod transfer;
mod upgrade;
pub(crate) mod upload_credit;
mod verdict;
mod window;

pub(crate) use batch::Batched;
pub(crate) use cdn::reported_client;
pub(crate) use client::Client;
pub(crate) use decide::{decide, passthrough_route};
pub(crate) use edits::{Edits, Message};
pub(crate) use h1::request_line;
pub(crate) use ids::Ids;
pub(crate) use linger::linger;
pub(crate) use respond::Answer;
pub(crate) use upgrade::allowed_upgrade;
