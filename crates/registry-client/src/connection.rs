//! One connection to a registry: names are looked up for each anew.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
// hyper leaves out the cause of an error.
use daemon::error::with_causes as told;
use http::header::{AUTHORIZATION, HOST, USER_AGENT};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::credentials::Source;
use super::{Address, ClientError};
use crate::named::{first_that_answers, look_up};

/// How long it may take to find a registry, name and TCP together: half of the call at most. Whoever has
/// taken the connection is there, if busy, and TLS gets the rest: a crowd that left early would begin
/// anew, again and again, with what costs a registry most.
const FIND: Duration = Duration::from_secs(3);
/// How long a name may take to be looked up where its addresses are known from before: half of what it
/// may take to find the registry at most.
const LOOK_UP: Duration = Duration::from_secs(1);
/// A connection is not used for longer than this: the next may find another address behind the
/// name, and a certificate or token that was replaced.
const LIFETIME: Duration = Duration::from_secs(300);

const AGENT: &str = concat!("gatehouse/", env!("CARGO_PKG_VERSION"));

/// An open connection.
pub(super) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    bearer: Option<HeaderValue>,
    host: HeaderValue,
    made: Instant,
}

/// The addresses that were behind the name when it was connected to last.
#[derive(Default)]
pub(super) struct Known(Mutex<Vec<SocketAddr>>);

/// What is asked.
#[derive(Clone, Debug)]
pub(super) struct Question {
    pub(super) method: Method,
    /// With the query.
    pub(super) path: String,
    pub(super) fields: Vec<(http::HeaderName, HeaderValue)>,
    pub(super) body: Bytes,
}

/// Why a question has no answer.
pub(super) struct SendFailure {
    /// Nothing of it has left, so that it can be asked elsewhere whatever it is.
    pub(super) unsent: bool,
    pub(super) reason: String,
}

impl Connection {
    /// Connects, for a call that has this long. Whatever may be silent on the way (the name service, one
    /// of several addresses) gets a share, so that the next still has its turn.
    pub(super) async fn open(
        address: &Address,
        credentials: &Source,
        known: &Known,
        within: Duration,
    ) -> Result<Self, ClientError> {
        let unreachable = |reason: String| ClientError::Unreachable {
            address: address.clone(),
            reason,
        };
        let files = credentials.clone();
        let begun = Instant::now();
        // A network file system may hang; the call's deadline ends that.
        let loaded = spawn_blocking(move || files.load())
            .await
            .map_err(|error| unreachable(format!("cannot read files: {error}")))??;
        let find = FIND.min(within.saturating_sub(begun.elapsed()) / 2);
        let finding = Instant::now();
        let found = async {
            let looked_up = look_up(address.host(), address.port());
            let addresses = addresses(looked_up, known.get(), LOOK_UP.min(find / 2)).await?;
            let left = find.saturating_sub(finding.elapsed());
            let tcp = first_that_answers(&addresses, left).await?;
            Ok((tcp, addresses))
        };
        let (tcp, addresses) = timeout(find, found)
            .await
            .unwrap_or_else(|_| Err(format!("connection timed out after {find:?}")))
            .map_err(&unreachable)?;
        let tls = TlsConnector::from(loaded.tls)
            .connect(address.server_name(), tcp)
            .await
            .map_err(|error| unreachable(format!("TLS failed: {error}")))?;
        known.set(addresses);
        let (sender, connection) = handshake(TokioIo::new(tls))
            .await
            .map_err(|error| unreachable(told(&error)))?;
        // It ends when the sender is dropped. What breaks it shows at the sender as well.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            sender,
            bearer: loaded.bearer,
            host: HeaderValue::try_from(address.authority())
                .expect("a host and a port can stand in a field"),
            made: Instant::now(),
        })
    }

    /// Whether another question may be asked on it.
    pub(super) fn is_usable(&self) -> bool {
        self.sender.is_ready() && self.made.elapsed() < LIFETIME
    }

    pub(super) async fn send(
        &mut self,
        question: &Question,
    ) -> Result<Response<Incoming>, SendFailure> {
        let mut request = Request::new(Full::new(question.body.clone()));
        *request.method_mut() = question.method.clone();
        *request.uri_mut() = question.path.parse().map_err(|error| SendFailure {
            unsent: true,
            reason: format!("{:?} is not a valid path: {error}", question.path),
        })?;
        let fields = request.headers_mut();
        fields.insert(HOST, self.host.clone());
        fields.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        if let Some(bearer) = &self.bearer {
            fields.insert(AUTHORIZATION, bearer.clone());
        }
        for (name, value) in &question.fields {
            fields.insert(name, value.clone());
        }
        let ready = self.sender.ready().await;
        ready.map_err(|error| SendFailure {
            unsent: true,
            reason: told(&error),
        })?;
        self.sender
            .try_send_request(request)
            .await
            .map_err(|mut error| SendFailure {
                unsent: error.take_message().is_some(),
                reason: told(error.error()),
            })
    }
}

impl Known {
    pub(super) fn get(&self) -> Vec<SocketAddr> {
        self.lock().clone()
    }

    pub(super) fn set(&self, addresses: Vec<SocketAddr>) {
        *self.lock() = addresses;
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<SocketAddr>> {
        // Whole values are put in.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What was looked up, or what is known from before if that fails or takes long: an outage of the
/// name service is none of the registry. Whoever answers has to prove the name all the same.
async fn addresses(
    looked_up: impl Future<Output = Result<Vec<SocketAddr>, String>>,
    known: Vec<SocketAddr>,
    patience: Duration,
) -> Result<Vec<SocketAddr>, String> {
    if known.is_empty() {
        return looked_up.await;
    }
    let failure = match timeout(patience, looked_up).await {
        Ok(Ok(found)) => return Ok(found),
        Ok(Err(failure)) => failure,
        Err(_) => format!("DNS lookup timed out after {patience:?}"),
    };
    tracing::debug!(failure, "using the registry's last known addresses");
    Ok(known)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn a_name_that_cannot_be_looked_up_is_where_it_was() {
        let old: Vec<SocketAddr> = vec!["10.0.0.1:8444".parse().unwrap()];
        let new: Vec<SocketAddr> = vec!["10.0.0.2:8444".parse().unwrap()];
        let found = || ready(Ok(new.clone()));
        assert_eq!(
            addresses(found(), old.clone(), LOOK_UP).await,
            Ok(new.clone())
        );
        assert_eq!(
            addresses(found(), Vec::new(), LOOK_UP).await,
            Ok(new.clone())
        );
        let failed = || ready(Err("no name server".to_owned()));
        assert_eq!(
            addresses(failed(), old.clone(), LOOK_UP).await,
            Ok(old.clone())
        );
        addresses(failed(), Vec::new(), LOOK_UP).await.unwrap_err();
        assert_eq!(addresses(pending(), old.clone(), LOOK_UP).await, Ok(old));
    }
}
