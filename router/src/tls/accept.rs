//! A client's TLS handshake, from the first byte to an encrypted stream.
//!
//! ```text
//! first byte --not 22--> plain HTTP: 400 / else: close
//!     |
//! ClientHello --passthrough route--> relayed by the caller
//!     |       --no certificate--> alert unrecognized_name
//! handshake with the configuration of that name
//! ```

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::server::{Acceptor, ClientHello, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use super::CertEntry;
use super::store::unix_time;

/// First byte of a record that carries a handshake (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// A fatal alert `unrecognized_name(112)` (RFC 6066, section 3) as a record of its own.
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

const PLAIN_HTTP_ANSWER: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    Content-Type: text/plain\r\n\
    Content-Length: 51\r\n\
    Connection: close\r\n\
    \r\n\
    This port speaks HTTPS: use https:// in the address";

/// A handshake that succeeded.
#[derive(Debug)]
pub struct Accepted<IO> {
    /// The encrypted stream.
    pub stream: TlsStream<IO>,
    /// What the client was shown; tells which hosts the connection may carry.
    pub certificate: Arc<CertEntry>,
    /// Whether ALPN chose HTTP/2.
    pub http2: bool,
}

impl<IO> Accepted<IO> {
    /// The server name the client asked for, as rustls keeps it.
    pub fn sni(&self) -> Option<&str> {
        self.stream.get_ref().1.server_name()
    }
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// Not done within the time allowed.
    #[error("the TLS handshake timed out")]
    Timeout,
    /// The client left without a byte, as port scanners and TCP health checks do.
    #[error("the client sent nothing")]
    Empty,
    /// The first byte is not that of a TLS handshake.
    #[error("the client did not start a TLS handshake{}", if *.http { ": it sent plain HTTP" } else { "" })]
    NotTls {
        /// It looked like an HTTP request and was answered with a 400.
        http: bool,
    },
    /// No certificate for the name, and no default.
    #[error("no certificate for {}", .0.as_deref().unwrap_or("a client without SNI"))]
    UnknownName(Option<Box<str>>),
    /// Client and router agree on nothing, or one broke the protocol. Alerts were sent.
    #[error("TLS handshake failed: {0}")]
    Handshake(#[source] rustls::Error),
    /// The handshake answered an ACME challenge; such a connection carries no requests.
    #[error("the handshake answered an ACME challenge")]
    Challenge,
    /// The connection broke.
    #[error("connection lost during the TLS handshake: {0}")]
    Io(#[source] io::Error),
}

/// A client's ClientHello. Nothing has been sent to the client yet.
pub struct Hello {
    parsed: rustls::server::Accepted,
    /// Every byte that was read from the connection. rustls limits a ClientHello to 64 KiB.
    pub bytes: Vec<u8>,
}

impl Hello {
    /// Reads it from a fresh connection. The caller sets the timeout.
    ///
    /// # Errors
    /// If the client sends none. It has then been sent an alert or a plain HTTP response, where one applies.
    pub async fn read<IO: AsyncRead + AsyncWrite + Unpin>(
        io: &mut IO,
    ) -> Result<Self, AcceptError> {
        match read_hello(io).await {
            Ok(hello) => Ok(hello),
            Err((error, farewell)) => {
                say_farewell(io, &farewell).await;
                Err(error)
            }
        }
    }

    /// Tells the client that its server name is unknown.
    pub(crate) async fn refuse<IO: AsyncWrite + Unpin>(self, io: &mut IO) {
        say_farewell(io, &UNRECOGNIZED_NAME).await;
    }

    /// Calls `with` with the server name, unless that is absent or an address.
    pub fn with_server_name<T>(&self, with: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        self.parsed.client_hello().server_name().and_then(with)
    }
}

/// Completes the handshake that `hello` began. The caller sets the timeout.
///
/// `select` is asked once, with the server name of the ClientHello (none if it was absent or an
/// address); usually it is [`CertificateStore::select`] of the newest snapshot.
/// Before it, `challenge` may take over the handshake (RFC 8737).
///
/// # Errors
/// When there is no connection to go on with. The client was sent an alert; the connection is closed.
///
/// [`CertificateStore::select`]: super::CertificateStore::select
pub async fn accept<IO, Select>(
    mut io: IO,
    hello: Hello,
    challenge: impl FnOnce(&ClientHello<'_>) -> Option<Arc<ServerConfig>>,
    select: Select,
) -> Result<Accepted<IO>, AcceptError>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    Select: FnOnce(Option<&str>) -> Option<Arc<CertEntry>>,
{
    drop(hello.bytes);
    let hello = hello.parsed;
    let client = hello.client_hello();
    if let Some(config) = challenge(&client) {
        let start = StartHandshake::from_parts(hello, io);
        let mut stream = Box::pin(start.into_stream(config))
            .await
            .map_err(classify)?;
        let _ = stream.shutdown().await;
        return Err(AcceptError::Challenge);
    }
    let Some(certificate) = select(client.server_name()) else {
        let name = client.server_name().map(Into::into);
        say_farewell(&mut io, &UNRECOGNIZED_NAME).await;
        return Err(AcceptError::UnknownName(name));
    };
    let certificate = certificate.for_client(&client, unix_time());
    let start = StartHandshake::from_parts(hello, io);
    let stream = start
        .into_stream(Arc::clone(certificate.config()))
        .await
        .map_err(classify)?;
    let http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    Ok(Accepted {
        stream,
        certificate,
        http2,
    })
}

/// Reads up to the end of the ClientHello. An error comes with what to tell the client.
///
/// Not tokio-rustls' `LazyConfigAcceptor`, because that answers anything with a TLS alert: somebody
/// who speaks plain HTTP would see seven odd bytes.
async fn read_hello<IO>(io: &mut IO) -> Result<Hello, (AcceptError, Vec<u8>)>
where
    IO: AsyncRead + Unpin,
{
    let silently = |error| (error, Vec::new());
    let mut acceptor = Acceptor::default();
    let mut bytes = Vec::new();
    loop {
        let read = poll_fn(|context| {
            let mut reader = Reader {
                io: &mut *io,
                context,
                bytes: &mut bytes,
            };
            match acceptor.read_tls(&mut reader) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
                result => Poll::Ready(result),
            }
        });
        match read.await {
            Ok(0) if bytes.is_empty() => return Err(silently(AcceptError::Empty)),
            Ok(0) => {
                return Err(silently(AcceptError::Io(
                    io::ErrorKind::UnexpectedEof.into(),
                )));
            }
            Ok(_) => {}
            Err(error) => return Err(silently(AcceptError::Io(error))),
        }
        match bytes.first().copied() {
            Some(HANDSHAKE_RECORD) | None => {}
            Some(b'A'..=b'Z') => {
                return Err((
                    AcceptError::NotTls { http: true },
                    PLAIN_HTTP_ANSWER.to_vec(),
                ));
            }
            Some(_) => return Err(silently(AcceptError::NotTls { http: false })),
        }
        match acceptor.accept() {
            Ok(Some(parsed)) => return Ok(Hello { parsed, bytes }),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut record = Vec::new();
                // Writing to a vector does not fail.
                let _ = alert.write_all(&mut record);
                return Err((AcceptError::Handshake(error), record));
            }
        }
    }
}

/// Best effort: the connection is over either way, and the error that ended it is the one to report.
async fn say_farewell<IO: AsyncWrite + Unpin>(io: &mut IO, farewell: &[u8]) {
    if !farewell.is_empty() && io.write_all(farewell).await.is_ok() {
        let _ = io.shutdown().await;
    }
}

fn classify(error: io::Error) -> AcceptError {
    match error.downcast::<rustls::Error>() {
        Ok(error) => AcceptError::Handshake(error),
        Err(error) => AcceptError::Io(error),
    }
}

/// Lets rustls read straight into its own buffer, and keeps a copy.
struct Reader<'a, 'b, IO> {
    io: &'a mut IO,
    context: &'a mut Context<'b>,
    bytes: &'a mut Vec<u8>,
}

impl<IO: AsyncRead + Unpin> io::Read for Reader<'_, '_, IO> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        match Pin::new(&mut *self.io).poll_read(self.context, &mut buffer) {
            Poll::Pending => return Err(io::ErrorKind::WouldBlock.into()),
            Poll::Ready(result) => result?,
        }
        let filled = buffer.filled();
        self.bytes.extend_from_slice(filled);
        Ok(filled.len())
    }
}
