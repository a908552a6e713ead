//! The secrets from which routers derive their client CAs ([`certificates::client_ca`]).
//!
//! The set only grows. Each router keeps a copy on disk and writes back whatever the store lacks, so one surviving copy is enough
//! and two copies never conflict. An old secret is harmless once no endpoint trusts its CAs.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use bytes::Bytes;
use certificates::client_ca::ClientCaSecret;
use daemon::files::Replacement;
use daemon::timestamp::unix_seconds;
use registry_client::hex::{from_hex, to_hex};
use serde::Deserialize;
use tokio::sync::watch;

use crate::keys::CLIENT_CA;
use crate::store::{Event, KeyValue, Put};

/// In `registry.state`: one record per line.
const FILE: &str = "client-ca.jsonl";
/// The pause after a write that failed.
pub(crate) const RETRY: Duration = Duration::from_secs(5);

/// Every secret that this router has seen.
#[derive(Default)]
pub struct ClientCas {
    /// Oldest first.
    secrets: ArcSwap<Vec<Secret>>,
    /// Signals that the file or the store may lack one.
    changed: watch::Sender<()>,
}

/// A secret and its record.
#[derive(Clone)]
pub(crate) struct Secret {
    created: u64,
    pub(crate) ca: Arc<ClientCaSecret>,
    record: Bytes,
}

impl ClientCas {
    /// The secret whose CAs endpoints should trust.
    #[must_use]
    pub fn newest(&self) -> Option<Arc<ClientCaSecret>> {
        self.accepted_by(&[])
    }

    /// The newest secret among the CA names that an endpoint sent in its handshake, or else the newest of all.
    #[must_use]
    pub fn accepted_by(&self, subjects: &[&[u8]]) -> Option<Arc<ClientCaSecret>> {
        let secrets = self.secrets.load();
        let named = secrets
            .iter()
            .rfind(|it| subjects.iter().any(|name| it.ca.is_named_by(name)));
        named.or(secrets.last()).map(|it| Arc::clone(&it.ca))
    }

    /// Reads the copy in the state directory, if there is one.
    pub fn load(&self, state: &Path) {
        let file = state.join(FILE);
        match std::fs::read(&file) {
            Ok(text) => {
                let lines = text.split(|it| *it == b'\n').filter(|it| !it.is_empty());
                lines.for_each(|it| self.read(FILE, it));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::error!(file = %file.display(), %error, "cannot read the client CA secrets")
            }
        }
    }

    /// Keeps that copy up to date until the runtime ends.
    pub async fn keep_saved(&self, state: &Path) {
        let mut changes = self.changes();
        loop {
            let (file, secrets) = (state.join(FILE), self.all());
            let saved = tokio::task::spawn_blocking(move || save(&file, &secrets)).await;
            if let Err(error) = saved.unwrap_or_else(|error| Err(io::Error::other(error))) {
                tracing::error!(directory = %state.display(), %error, "cannot save the client CA secrets");
                tokio::time::sleep(RETRY).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn all(&self) -> Arc<Vec<Secret>> {
        self.secrets.load_full()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Adds the secrets that were read from the store.
    pub(crate) fn learn(&self, entries: &[KeyValue]) {
        for entry in entries {
            self.read(&entry.key, &entry.value);
        }
        self.changed.send_replace(());
    }

    /// Picks its own changes from those of the store.
    pub(crate) fn follow(&self, events: &[Event]) {
        for event in events {
            match event {
                Event::Put(entry) if entry.key.starts_with(CLIENT_CA) => {
                    self.read(&entry.key, &entry.value)
                }
                Event::Delete(key) if key.starts_with(CLIENT_CA) => self.changed.send_replace(()),
                _ => {}
            }
        }
    }

    /// A secret that is newer than all others, even if this router's clock is behind. It is not added.
    pub(crate) fn next(&self, random: &[u8; 32], now: SystemTime) -> Secret {
        let after = self
            .secrets
            .load()
            .last()
            .map_or(0, |it| it.created.saturating_add(1));
        let created = unix_seconds(now).max(after);
        let record = serde_json::json!({"created": created, "secret": to_hex(random)});
        Secret {
            created,
            ca: Arc::new(ClientCaSecret::new(random)),
            record: record.to_string().into(),
        }
    }

    pub(crate) fn add(&self, secret: &Secret) {
        self.secrets.rcu(|known| {
            let mut all = Vec::clone(known);
            all.retain(|it| it.ca.id() != secret.ca.id());
            all.push(secret.clone());
            all.sort_by(|a, b| (a.created, a.ca.id()).cmp(&(b.created, b.ca.id())));
            all
        });
        self.changed.send_replace(());
    }

    fn read(&self, source: &str, record: &[u8]) {
        match Secret::parse(record) {
            Some(secret) => self.add(&secret),
            None => tracing::error!(source, "skipped an unreadable client CA secret"),
        }
    }
}

impl Secret {
    fn parse(record: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Record<'a> {
            created: u64,
            secret: &'a str,
        }
        let Record { created, secret } = serde_json::from_slice(record).ok()?;
        Some(Self {
            created,
            ca: Arc::new(ClientCaSecret::new(&from_hex(secret)?)),
            record: Bytes::copy_from_slice(record),
        })
    }

    pub(crate) fn put(&self) -> Put {
        Put {
            key: format!("{CLIENT_CA}{}", self.ca.id()),
            value: self.record.clone(),
            lease: None,
        }
    }
}

fn save(file: &Path, secrets: &[Secret]) -> io::Result<()> {
    if secrets.is_empty() {
        return Ok(());
    }
    let mut replacement = Replacement::begin(file, 0o600)?;
    for secret in secrets {
        replacement.write_all(&[&secret.record[..], b"\n"].concat())?;
    }
    replacement.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routers_agree_on_the_newest_secret_whatever_their_clocks_and_the_order_of_arrival() {
        let (here, there) = (ClientCas::default(), ClientCas::default());
        for (random, now) in [(1, SystemTime::now()), (2, SystemTime::UNIX_EPOCH)] {
            let secret = here.next(&[random; 32], now);
            here.add(&secret);
            assert_eq!(here.newest().unwrap().id(), secret.ca.id());
        }
        for secret in here.all().iter().chain(here.all().iter().rev()) {
            there.read("test", &secret.record);
        }
        there.read("test", b"{");
        assert_eq!(there.all().len(), 2);
        assert_eq!(there.newest().unwrap().id(), here.newest().unwrap().id());
    }
}
