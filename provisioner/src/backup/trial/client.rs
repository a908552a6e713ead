//! Reads from the sandboxed etcd, by gRPC on its Unix socket. etcdctl would need the right to connect, to any socket.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use agent::component::{Authority, Certificate, Shared};
use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use store::etcd::api::{RangeRequest, RangeResponse, RangeResponseOutline};
use zeroize::Zeroizing;

use crate::model::pki::Keyring;
use crate::model::untrusted;

/// etcd wants a socket's file name to look like a host and a port.
const SOCKET: &str = "127.0.0.1:2379";
/// The snapshot may have authentication enabled, so the client needs a certificate for the user root.
pub(super) const SERVER_ARGUMENTS: &[&str] = &[
    "--listen-client-urls=unixs://127.0.0.1:2379",
    "--advertise-client-urls=unixs://127.0.0.1:2379",
    "--listen-peer-urls=unix://127.0.0.1:2380",
    "--enable-grpc-gateway=false",
    "--client-cert-auth",
    "--trusted-ca-file=ca.crt",
    "--cert-file=server.crt",
    "--key-file=server.key",
];
const PAGE_ENTRIES: usize = 32;
/// etcd accepts values of up to 1.5 MiB.
const MAX_RESPONSE_BYTES: usize = PAGE_ENTRIES * (2 << 20);
/// A compression flag and a length precede a gRPC message.
const FRAME_HEADER_BYTES: usize = 5;

pub(super) struct Client {
    http: reqwest::Client,
    /// Gives the socket a path that fits a socket address.
    _directory: File,
}

impl Client {
    /// Also writes the files that [`SERVER_ARGUMENTS`] names.
    pub(super) fn prepare(directory: &Path, keys: &Keyring) -> Result<Self> {
        let issue = |name: &str, server| {
            keys.issue(&Certificate {
                client: true,
                stem: name.to_owned(),
                authority: Authority::Etcd,
                common_name: name.to_owned(),
                organization: None,
                names: vec!["127.0.0.1".to_owned()],
                server,
                is_long_lived: false,
                owner: None,
            })
        };
        let (server, root) = (issue("trial", true)?, issue("root", false)?);
        let ca = keys.text(Shared::AuthorityCertificate(Authority::Etcd));
        fs::write(directory.join("ca.crt"), ca)?;
        fs::write(directory.join("server.crt"), server.certificate)?;
        fs::write(directory.join("server.key"), server.key.as_bytes())?;
        let identity = Zeroizing::new([root.certificate.as_bytes(), root.key.as_bytes()].concat());
        let directory = File::open(directory)?;
        let http = reqwest::Client::builder()
            .unix_socket(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .http2_prior_knowledge()
            .tls_certs_only(reqwest::Certificate::from_pem_bundle(ca.as_bytes())?)
            .identity(reqwest::Identity::from_pem(&identity)?)
            .build()?;
        Ok(Self {
            http,
            _directory: directory,
        })
    }

    /// The number of all keys.
    pub(super) async fn count(&self) -> Result<u64> {
        Ok(self.page(&[0], &[0]).await?.count)
    }

    /// The first entries from `start` on, and before `end`.
    pub(super) async fn page(&self, start: &[u8], end: &[u8]) -> Result<RangeResponse> {
        let range = RangeRequest {
            key: start.to_vec(),
            range_end: end.to_vec(),
            limit: PAGE_ENTRIES as i64,
            ..RangeRequest::default()
        };
        let length = u32::try_from(range.encoded_len())?.to_be_bytes();
        let mut response = self
            .http
            .post("https://127.0.0.1/etcdserverpb.KV/Range")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body([&[0][..], &length, &range.encode_to_vec()].concat())
            .send()
            .await?
            .error_for_status()?;
        if let Some(error) = response.headers().get("grpc-message") {
            bail!(
                "{}",
                untrusted::line(&String::from_utf8_lossy(error.as_bytes()))
            );
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            ensure!(
                body.len() + chunk.len() <= MAX_RESPONSE_BYTES,
                "etcd's response is too large"
            );
            body.extend_from_slice(&chunk);
        }
        let message = body
            .get(FRAME_HEADER_BYTES..)
            .context("etcd rejected the request")?;
        ensure!(
            RangeResponseOutline::decode(message)?.kvs.len() <= PAGE_ENTRIES,
            "etcd's response has too many entries"
        );
        Ok(RangeResponse::decode(message)?)
    }
}
