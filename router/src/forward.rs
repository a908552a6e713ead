//! The request path: a client's request in, an endpoint's answer out.
//!
//! `h1` and `h2` read clients' requests, `stream` is one stream of the latter; `decide` says where it goes. Then four
//! files carry a request and its answer, one for each pair of versions (`h1_to_h1` to `h2_to_h2`:
//! client first), and `upgrade` what follows a switch of protocols. `http2_upstream` and `sending` are
//! what the two towards HTTP/2 share.

mod abandoned;
mod attempts;
mod batch;
mod cdn;
mod client;
mod coalesce;
mod deadline;
mod decide;
mod edits;
mod failure;
mod flow;
pub(crate) mod h1;
mod h1_to_h1;
mod h1_to_h2;
pub(crate) mod h2;
mod h2_request;
mod h2_to_h1;
mod h2_to_h2;
mod http2_upstream;
mod ids;
mod linger;
mod log;
pub(crate) mod passthrough;
pub(crate) mod policy;
mod raw_paths;
mod respond;
mod sending;
mod stream;
mod upgrade;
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
