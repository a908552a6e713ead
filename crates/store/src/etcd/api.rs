//! The part of etcd's interface that Gatehouse uses, over gRPC.
//!
//! Its messages are written down here instead of generated, since every generator wants `protoc`,
//! which whoever builds a router with cargo alone does not have.

mod administration;
mod messages;

use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{IntoStreamingRequest as _, Request, Status, Streaming};
use tonic_prost::ProstCodec;

pub use administration::*;
pub use messages::*;

/// What [`Api::keep_alive`] fails with where a lease has ended. etcd says so without an error: no
/// time is left. The text is the one that it has for other calls (`api/v3rpc/rpctypes/error.go`).
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";

/// Requests of one watch that wait to be sent: it has sent its first, and asks for progress once at
/// a time.
const WATCH_REQUESTS: usize = 2;

/// Calls to one member. A clone uses the same connection.
#[derive(Clone, Debug)]
pub struct Api {
    channel: Channel,
    largest_answer: usize,
}

/// A watch: what is asked of it, and what it tells.
#[derive(Debug)]
pub struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Api {
    /// Refuses answers of more bytes than that.
    #[must_use]
    pub fn new(channel: Channel, largest_answer: usize) -> Self {
        Self {
            channel,
            largest_answer,
        }
    }

    /// Reads a range.
    ///
    /// # Errors
    /// As every call: what etcd or the connection says.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.unary("/etcdserverpb.KV/Range", request).await
    }

    /// Decides and changes, all or nothing.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.unary("/etcdserverpb.KV/Txn", request).await
    }

    /// Forgets what was overwritten or deleted before a revision.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn compact(&self, revision: i64) -> Result<(), Status> {
        let request = CompactionRequest { revision };
        self.unary("/etcdserverpb.KV/Compact", request)
            .await
            .map(|Ignored {}| ())
    }

    /// Makes a lease of so many seconds; the answer is its number.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn grant(&self, seconds: i64) -> Result<i64, Status> {
        let request = LeaseGrantRequest { ttl: seconds };
        let granted: LeaseGrantResponse = self
            .unary("/etcdserverpb.Lease/LeaseGrant", request)
            .await?;
        Ok(granted.id)
    }

    /// Ends a lease, and with it its keys.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn revoke(&self, lease: i64) -> Result<(), Status> {
        let request = LeaseRequest { id: lease };
        self.unary("/etcdserverpb.Lease/LeaseRevoke", request)
            .await
            .map(|Ignored {}| ())
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// As [`Api::range`]; `NotFound` if it has ended.
    pub async fn keep_alive(&self, lease: i64) -> Result<(), Status> {
        let requests = tokio_stream::once(LeaseRequest { id: lease });
        let mut answers: Streaming<LeaseKeepAliveResponse> = self
            .streaming("/etcdserverpb.Lease/LeaseKeepAlive", Request::new(requests))
            .await?;
        match answers.message().await? {
            Some(answer) if answer.ttl > 0 => Ok(()),
            Some(_) => Err(Status::not_found(LEASE_NOT_FOUND)),
            None => Err(Status::unknown("no response to a lease renewal")),
        }
    }

    /// How long a lease has left, and had.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn time_to_live(&self, lease: i64) -> Result<LeaseTimeToLiveResponse, Status> {
        let request = LeaseRequest { id: lease };
        self.unary("/etcdserverpb.Lease/LeaseTimeToLive", request)
            .await
    }

    /// How the member is.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn status(&self) -> Result<StatusResponse, Status> {
        self.unary("/etcdserverpb.Maintenance/Status", Ignored {})
            .await
    }

    /// Follows a range. It ends when the member loses the others: without them it would be silent
    /// for ever.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<WatchStream, Status> {
        let (requests, waiting) = mpsc::channel(WATCH_REQUESTS);
        // There is room for it.
        let _ = requests.try_send(WatchRequest::create(request));
        let mut request = ReceiverStream::new(waiting).into_streaming_request();
        request
            .metadata_mut()
            .insert("hasleader", MetadataValue::from_static("true"));
        Ok(WatchStream {
            requests,
            responses: self.streaming("/etcdserverpb.Watch/Watch", request).await?,
        })
    }

    /// Calls any method.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn unary<Q, A>(&self, method: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let mut grpc = self.ready().await?;
        let codec = ProstCodec::default();
        let answer = grpc.unary(
            Request::new(request),
            PathAndQuery::from_static(method),
            codec,
        );
        Ok(answer.await?.into_inner())
    }

    async fn streaming<S, A>(
        &self,
        method: &'static str,
        requests: Request<S>,
    ) -> Result<Streaming<A>, Status>
    where
        S: tokio_stream::Stream<Item: Message + 'static> + Send + 'static,
        A: Message + Default + 'static,
    {
        let mut grpc = self.ready().await?;
        let codec = ProstCodec::default();
        let answers = grpc.streaming(requests, PathAndQuery::from_static(method), codec);
        Ok(answers.await?.into_inner())
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let grpc = Grpc::new(self.channel.clone());
        let mut grpc = grpc.max_decoding_message_size(self.largest_answer);
        match grpc.ready().await {
            Ok(()) => Ok(grpc),
            Err(error) => Err(Status::from_error(Box::new(error))),
        }
    }
}

impl WatchStream {
    /// The next answer; `None` when the watch was ended.
    ///
    /// # Errors
    /// As [`Api::range`].
    pub async fn message(&mut self) -> Result<Option<WatchResponse>, Status> {
        self.responses.message().await
    }

    /// Asks for an answer without events. Whether the watch is still there to be asked.
    pub async fn request_progress(&self) -> bool {
        self.requests.send(WatchRequest::progress()).await.is_ok()
    }
}
