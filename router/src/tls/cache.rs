//! A router's own copy of the automatic certificates, so that it serves them after a restart before
//! the store is reachable.
//!
//! One file per name, mode 0600: a line with the name, then the private key and the chain in PEM.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use aws_lc_rs::digest::{SHA256, digest};
use certificates::pem::read_key;
use registry_client::hex::to_hex;

use super::{AutomaticCertificates, ServedCertificate};
use crate::system::state_files::{create_directory, write_private};

/// A host name may have 253 characters, and a file name with its suffixes only 255.
const LONGEST_STEM: usize = 200;
const CHAIN_START: &str = "-----BEGIN CERTIFICATE-----";

#[derive(Clone)]
pub(crate) struct Cache(PathBuf);

/// A certificate that is ready to be served.
pub(crate) struct Loaded {
    pub(crate) certificate: Arc<ServedCertificate>,
    chain: String,
}

impl Cache {
    pub(crate) fn new(directory: &Path) -> Self {
        Self(directory.join("certificates"))
    }

    pub(crate) fn create(&self) -> anyhow::Result<()> {
        create_directory(&self.0).with_context(|| {
            let directory = self.0.display();
            format!("acme: cannot create {directory} (set `state` to a writable directory)")
        })
    }

    /// Every readable certificate, by name. The store replaces the others.
    pub(crate) fn load(&self) -> BTreeMap<String, Loaded> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let read = |file: PathBuf| {
            let text = String::from_utf8(read_key(&file).ok()?).ok()?;
            let (name, pem) = text.split_once('\n').filter(|it| self.file(it.0) == file)?;
            let (key, chain) = pem.split_at(pem.find(CHAIN_START)?);
            Some((
                name.to_owned(),
                self.parse(name, chain, key.as_bytes()).ok()?,
            ))
        };
        entries.filter_map(|entry| read(entry.path())).collect()
    }

    pub(crate) fn parse(&self, name: &str, chain: &str, key: &[u8]) -> Result<Loaded, String> {
        let file = self.file(name);
        Ok(Loaded {
            certificate: AutomaticCertificates::parse(name, &file, chain.as_bytes(), key)?,
            chain: chain.to_owned(),
        })
    }

    /// Writes the key and chain of a name, or removes them. Blocks.
    pub(crate) fn save(&self, name: &str, pem: Option<&[u8]>) {
        let file = self.file(name);
        let saved = match pem {
            Some(pem) => write_private(&file, &[name.as_bytes(), b"\n", pem].concat()),
            None => fs::remove_file(&file),
        };
        if let Err(error) = saved {
            tracing::error!(file = %file.display(), %error, "cannot update the certificate cache");
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        let stem = match name.len() > LONGEST_STEM || name.contains('/') {
            true => to_hex(digest(&SHA256, name.as_bytes()).as_ref()),
            false => name.replace('*', "_"),
        };
        self.0.join(stem + ".pem")
    }
}

impl Loaded {
    pub(crate) fn has_chain(&self, chain: &str) -> bool {
        self.chain == chain
    }

    /// Unix seconds.
    pub(crate) fn not_after(&self) -> u64 {
        self.certificate.not_after().try_into().unwrap_or(0)
    }
}
