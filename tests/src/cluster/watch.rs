//! Follows objects of Kubernetes from within a pod, as the doubles of controllers do: a list, then a watch from there.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// Where every pod finds who it is and whom to trust.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// How long a watch lasts; after that another begins where it ended. A connection that is dead without having ended, as after
/// the loss of a host, is noticed with it.
const WATCH: Duration = Duration::from_secs(60);

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// Objects by namespace and name.
pub type Objects = BTreeMap<(String, String), Value>;

/// The API server of the pod's own cluster.
#[derive(Clone)]
pub struct Api {
    address: String,
    name: ServerName<'static>,
    tls: TlsConnector,
}

/// Why a watch ended.
enum End {
    /// In order; the next one begins there.
    At(String),
    /// What happened since is not known any more.
    Lost,
}

impl Api {
    /// By what kubelet tells each container.
    ///
    /// # Errors
    /// Outside of a pod.
    #[expect(clippy::disallowed_methods, reason = "Kubernetes writes it")]
    pub fn of_pod() -> Result<Self> {
        let variable =
            |name| std::env::var(name).with_context(|| format!("no {name}: not in a pod"));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let mut roots = RootCertStore::empty();
        for authority in CertificateDer::pem_file_iter(Path::new(ACCOUNT).join("ca.crt"))? {
            roots.add(authority?)?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self {
            address: format!("{host}:{}", variable("KUBERNETES_SERVICE_PORT")?),
            name: ServerName::try_from(host)?,
            tls: TlsConnector::from(Arc::new(config)),
        })
    }

    /// Follows what a path such as `/api/v1/services` lists, for as long as somebody looks. `None` until it is known.
    #[must_use]
    pub fn follow(&self, path: &'static str) -> watch::Receiver<Option<Arc<Objects>>> {
        let (sender, receiver) = watch::channel(None);
        let api = self.clone();
        tokio::spawn(async move {
            while !sender.is_closed() {
                if let Err(error) = api.follow_once(path, &sender).await {
                    eprintln!("{path}: {error:#}");
                }
                sleep(Duration::from_millis(500)).await;
            }
        });
        receiver
    }

    /// One list and the watches that follow it.
    async fn follow_once(
        &self,
        path: &str,
        sender: &watch::Sender<Option<Arc<Objects>>>,
    ) -> Result<()> {
        let body = timeout(PATIENCE, async {
            anyhow::Ok(self.get(path).await?.collect().await?.to_bytes())
        });
        let list: Value = serde_json::from_slice(&body.await.context("no answer")??)?;
        let mut objects: Objects = list["items"]
            .as_array()
            .context("no items")?
            .iter()
            .map(|it| (key(it), it.clone()))
            .collect();
        let mut version = version(&list)?;
        sender.send_replace(Some(Arc::new(objects.clone())));
        while let End::At(next) = self.watch(path, version, &mut objects, sender).await? {
            version = next;
        }
        Ok(())
    }

    async fn watch(
        &self,
        path: &str,
        mut version: String,
        objects: &mut Objects,
        sender: &watch::Sender<Option<Arc<Objects>>>,
    ) -> Result<End> {
        let seconds = WATCH.as_secs();
        let path = format!(
            "{path}?watch=1&allowWatchBookmarks=true&resourceVersion={version}&timeoutSeconds={seconds}"
        );
        let mut body = timeout(PATIENCE, self.get(&path))
            .await
            .context("no answer")??;
        let mut buffer = Vec::new();
        while let Some(frame) = timeout(WATCH + PATIENCE, body.frame())
            .await
            .context("silence")?
        {
            let Ok(data) = frame?.into_data() else {
                continue;
            };
            buffer.extend_from_slice(&data);
            while let Some(end) = buffer.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                let mut event: Value = serde_json::from_slice(&line)?;
                let object = event["object"].take();
                match event["type"].as_str() {
                    Some("ADDED" | "MODIFIED") => {
                        drop(objects.insert(key(&object), object.clone()))
                    }
                    Some("DELETED") => drop(objects.remove(&key(&object))),
                    Some("BOOKMARK") => {}
                    _ => return Ok(End::Lost),
                }
                version = self::version(&object)?;
                if event["type"] != "BOOKMARK" {
                    sender.send_replace(Some(Arc::new(objects.clone())));
                }
            }
        }
        Ok(End::At(version))
    }

    /// Creates or replaces an object.
    ///
    /// # Errors
    /// If the API server refuses it or does not answer.
    pub async fn send(&self, method: Method, path: &str, object: &Value) -> Result<()> {
        let request = self.request(method, path, object.to_string());
        timeout(PATIENCE, request).await?.map(drop)
    }

    async fn get(&self, path: &str) -> Result<Incoming> {
        self.request(Method::GET, path, String::new()).await
    }

    async fn request(&self, method: Method, path: &str, body: String) -> Result<Incoming> {
        let socket = TcpStream::connect(&self.address).await?;
        let stream = self.tls.connect(self.name.clone(), socket).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // Ends with the body that it brings.
        tokio::spawn(connection);
        // Read each time: kubelet renews it.
        let token = std::fs::read_to_string(Path::new(ACCOUNT).join("token"))?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, "application/json")
            .header(HOST, &self.address)
            .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
            .body(Full::new(Bytes::from(body)))?;
        let answer: Response<Incoming> = sender.send_request(request).await?;
        let status = answer.status();
        if !status.is_success() {
            let body = answer.collect().await?.to_bytes();
            bail!("{status}: {}", String::from_utf8_lossy(&body));
        }
        Ok(answer.into_body())
    }
}

fn key(object: &Value) -> (String, String) {
    let text = |field: &str| {
        object["metadata"][field]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    (text("namespace"), text("name"))
}

fn version(object: &Value) -> Result<String> {
    let version = object["metadata"]["resourceVersion"]
        .as_str()
        .unwrap_or_default();
    ensure!(!version.is_empty(), "an object without version");
    Ok(version.to_owned())
}
