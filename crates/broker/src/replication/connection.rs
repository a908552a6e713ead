//! The private protocol between brokers: lines of JSON over TLS. A file's content follows its line.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use certificates::issue::{self, Signer, Subject};
use certificates::pem;
use rustls::{ClientConfig, ClientConnection, ServerConfig, StreamOwned};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::roster::Member;
use crate::storage::mirror::Version;

const NAME: &str = "broker";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For each read and write. A broker that is busy with a call sends spaces.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: u64 = 256 << 20;
/// So many paths fit into a request.
pub(super) const MAX_SUSPECTS: usize = 16;

/// A connection starts with the token. Each call gets a `Result`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// To the leader, as are the next two.
    Clusters,
    /// Returns the cluster's current manifest.
    Refresh(String, Refresh),
    /// What 0.3.0 has in place of [`Call::Refresh`].
    List(String),
    /// To any broker, as are the next two. One of 0.3.0 responds only while it leads.
    Read(String, PathBuf),
    /// Returns the cluster's saved manifest.
    Manifest(String),
    /// Returns the state of the backups' disk.
    Disk,
    /// To a follower: this cluster has a new backup. If the leader `waits`, the follower responds when it has that.
    Changed { cluster: String, waits: bool },
}

/// What the leader does, besides comparing the sizes and times of a cluster's files with its manifest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Refresh {
    /// It reads these files.
    pub suspects: BTreeSet<PathBuf>,
    /// Whether it asks the other brokers for data that it lacks.
    pub merges: bool,
}

/// The calling side.
pub(crate) struct Peer(BufReader<StreamOwned<ClientConnection, TcpStream>>);

/// A new CA, and the settings of a server with a certificate from it.
pub(super) fn identity() -> Result<(String, Arc<ServerConfig>)> {
    let now = SystemTime::now().into();
    let ca = issue::authority("Gatehouse", "replication", now)?;
    let subject = Subject {
        common_name: NAME,
        organization: None,
        names: &[NAME.to_owned()],
        usages: &[],
    };
    let signer = Signer::read(&ca.certificate, &ca.key, now).map_err(anyhow::Error::msg)?;
    let pair = signer.issue_long_lived(&subject, now)?;
    let (chain, key) = (
        pem::parse_chain(pair.certificate.as_bytes())?,
        pem::parse_key(pair.key.as_bytes())?,
    );
    let tls =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok((
        ca.certificate,
        Arc::new(tls.with_no_client_auth().with_single_cert(chain, key)?),
    ))
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

pub(super) fn prepare(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    tcp.set_read_timeout(Some(IDLE_TIMEOUT))?;
    tcp.set_write_timeout(Some(IDLE_TIMEOUT))
}

pub(super) fn send(stream: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).and_then(|()| stream.flush())
}

pub(super) fn receive<T: DeserializeOwned>(
    stream: &mut BufReader<impl Read>,
    limit: u64,
) -> io::Result<T> {
    let mut line = Vec::new();
    stream.take(limit).read_until(b'\n', &mut line)?;
    Ok(serde_json::from_slice(&line)?)
}

impl Peer {
    pub(super) fn connect(member: &Member) -> Result<Self> {
        let roots = pem::authorities(member.ca.as_bytes())?.roots().clone();
        let tls = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?;
        let tls = Arc::new(tls.with_root_certificates(roots).with_no_client_auth());
        let tcp = TcpStream::connect_timeout(&member.address, CONNECT_TIMEOUT)?;
        prepare(&tcp)?;
        let mut stream = StreamOwned::new(ClientConnection::new(tls, NAME.try_into()?)?, tcp);
        send(&mut stream, &member.token)?;
        Ok(Self(BufReader::with_capacity(1 << 18, stream)))
    }

    pub(super) fn call<T: DeserializeOwned>(&mut self, call: &Call) -> io::Result<T> {
        send(self.0.get_mut(), call)?;
        receive::<Result<T, String>>(&mut self.0, MAX_RESPONSE_BYTES)?.map_err(io::Error::other)
    }

    /// Creates `to` as a copy of one of the other broker's files. Does nothing if that file is gone.
    pub(super) fn fetch(&mut self, cluster: &str, path: &Path, to: &Path) -> io::Result<()> {
        let call = Call::Read(cluster.to_owned(), path.to_owned());
        let Some(Version { bytes, modified }) = self.call(&call)? else {
            return Ok(());
        };
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(to)?;
        if io::copy(&mut (&mut self.0).take(bytes), &mut file)? < bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // The time marks it as complete, so the content must be on disk first.
        file.sync_data()?;
        file.set_modified(modified)
    }
}
