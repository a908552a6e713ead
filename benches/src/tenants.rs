//! The tenants, and their credentials for mutual TLS to the backend.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::{Context, Result};
use registry::client_cas::ClientCas;
use rustls::crypto::aws_lc_rs;

use crate::site::{HOST, Site};

/// Tenants in the row `tenants`. Other rows use only the first.
pub(crate) const TENANTS: u32 = 1_000;
/// The file in a router's `registry.state` from which it derives the client CAs.
pub(crate) const SECRET_FILE: &str = "client-ca.jsonl";

/// The name of a tenant, and of its upstream in the peers.
pub(crate) fn name(tenant: u32) -> String {
    format!("tenant-{tenant}")
}

pub(crate) fn host(tenant: u32) -> String {
    match tenant {
        0 => HOST.to_owned(),
        _ => format!("app-{tenant}.k8s.example.org"),
    }
}

/// Routers issue their client certificates from a secret. The peers get theirs as files, from the same CAs.
#[derive(Clone)]
pub(crate) struct Credentials {
    directory: PathBuf,
    /// The CA of the backend's certificate.
    pub(crate) server_ca: PathBuf,
    /// All tenants' client CAs.
    pub(crate) client_cas: PathBuf,
    pub(crate) secret: PathBuf,
}

impl Credentials {
    pub(crate) fn issue(site: &Site) -> Result<Self> {
        let directory = site.home("credentials")?;
        let files = Credentials {
            server_ca: site.ca.clone(),
            client_cas: directory.join("client-cas.crt"),
            secret: directory.join(SECRET_FILE),
            directory,
        };
        let mut random = [0_u8; 32];
        let source = aws_lc_rs::default_provider().secure_random;
        source.fill(&mut random).map_err(rustls::Error::from)?;
        let hex = random.map(|it| format!("{it:02x}")).concat();
        let record = serde_json::json!({"created": 1, "secret": hex});
        fs::write(&files.secret, record.to_string())?;
        let secrets = ClientCas::default();
        secrets.load(&files.directory);
        let secret = secrets
            .newest()
            .context("the registry cannot read the client CA secret")?;
        let mut cas = String::new();
        for tenant in 0..TENANTS {
            cas.push_str(&secret.ca(&name(tenant))?);
            let pair = secret.issue(&name(tenant), SystemTime::now())?;
            fs::write(
                files.pair(tenant),
                [pair.certificate.as_str(), pair.key.as_str()].concat(),
            )?;
        }
        fs::write(&files.client_cas, cas)?;
        Ok(files)
    }

    /// A tenant's client certificate and its key, in one PEM file.
    pub(crate) fn pair(&self, tenant: u32) -> PathBuf {
        self.directory.join(name(tenant)).with_extension("pem")
    }
}
