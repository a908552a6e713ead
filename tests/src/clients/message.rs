//! Parts of requests and responses that the clients of all HTTP versions share.

use std::sync::mpsc::Sender;

use bytes::Bytes;
use http::Response;
use http_body_util::combinators::UnsyncBoxBody;

/// A request or response body.
pub type Body = UnsyncBoxBody<Bytes, anyhow::Error>;

/// A request extension that receives the interim (1xx) responses.
#[derive(Clone, Debug)]
pub(super) struct Interim(pub(super) Sender<Response<()>>);
