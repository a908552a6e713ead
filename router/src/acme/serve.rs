//! Publishes the store's certificates and challenges in the snapshot.
//!
//! A certificate is served until it is replaced, or until it has expired and the store no longer
//! has it. So neither an empty store nor a change of CA interrupts a name.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use config::route::HostMatch;
use registry::acme::{Certificate, Challenge, EncryptionKeys, Name, Records};

use super::context::now;
use super::hook;
use super::outcome::ORDER_LIFETIME;
use crate::control::Control;
use crate::tls::{Cache, Challenges, Loaded};

/// Why this router cannot use the store's certificate, by name.
pub(super) type Unusable = BTreeMap<String, String>;

pub(super) struct Server {
    control: Arc<Control>,
    cache: Cache,
    keys: Arc<EncryptionKeys>,
    loaded: BTreeMap<String, Loaded>,
    /// The records that were last looked at.
    seen: BTreeMap<String, Arc<Name>>,
    unusable: Unusable,
    challenges: BTreeMap<String, Challenge>,
    /// The name and the value of each DNS-01 record.
    txt_records: Vec<(String, String)>,
    /// To the thread that writes the cache, so that a slow disk delays no challenge.
    writes: mpsc::Sender<(String, Option<Vec<u8>>)>,
}

impl Server {
    /// Publishes the cached certificates.
    pub(super) fn start(
        control: Arc<Control>,
        cache: Cache,
        keys: Arc<EncryptionKeys>,
    ) -> std::io::Result<Self> {
        let (writes, queue) = mpsc::channel::<(String, Option<Vec<u8>>)>();
        let writer = cache.clone();
        std::thread::Builder::new()
            .name("acme-cache".to_owned())
            .spawn(move || {
                for (name, pem) in queue {
                    writer.save(&name, pem.as_deref());
                }
            })?;
        let server = Self {
            control,
            loaded: cache.load(),
            cache,
            keys,
            seen: BTreeMap::new(),
            unusable: Unusable::new(),
            challenges: BTreeMap::new(),
            txt_records: Vec::new(),
            writes,
        };
        server.publish_certificates();
        Ok(server)
    }

    /// Publishes what has changed. Blocks while it parses certificates.
    pub(super) fn update(&mut self, records: &Records) -> &Unusable {
        self.update_challenges(records);
        let mut changed = self.drop_expired(records);
        for (name, record) in &records.names {
            if self
                .seen
                .get(name)
                .is_some_and(|it| Arc::ptr_eq(it, record))
            {
                continue;
            }
            self.seen.insert(name.clone(), Arc::clone(record));
            self.unusable.remove(name);
            match record.certificate.as_ref().map(|it| self.load(name, it)) {
                None => {}
                Some(Ok(is_new)) => changed |= is_new,
                Some(Err(error)) => {
                    tracing::error!(name, error, "cannot use the certificate in the store");
                    self.unusable.insert(name.clone(), error);
                }
            }
        }
        self.seen.retain(|name, _| records.names.contains_key(name));
        self.unusable
            .retain(|name, _| records.names.contains_key(name));
        if changed {
            let before = self.control.published().load_full();
            self.publish_certificates();
            let new = self
                .loaded
                .keys()
                .filter(|it| before.automatic.get(it).is_none());
            let mut rules = new.filter_map(|it| HostMatch::parse(it).ok());
            if rules.any(|it| before.certificates.covers_some(&it)) {
                // A file has a name that another router ordered. The reload decides who owns it,
                // and logs its own errors.
                let _ = self.control.reload();
            }
        }
        &self.unusable
    }

    /// True if the certificate replaces the one that is served.
    fn load(&mut self, name: &str, stored: &Certificate) -> Result<bool, String> {
        // An expired one may come from a store that was restored from a backup.
        let stays = |it: &Loaded| it.has_chain(&stored.chain) || stored.not_after < now();
        if self.loaded.get(name).is_some_and(stays) {
            return Ok(false);
        }
        let key = self
            .keys
            .open(name, &stored.key)
            .map_err(|it| it.to_string())?;
        let loaded = self.cache.parse(name, &stored.chain, &key)?;
        self.loaded.insert(name.to_owned(), loaded);
        let pem = [&key, stored.chain.as_bytes()].concat();
        let _ = self.writes.send((name.to_owned(), Some(pem)));
        Ok(true)
    }

    fn drop_expired(&mut self, records: &Records) -> bool {
        let (before, now) = (self.loaded.len(), now());
        self.loaded.retain(|name, loaded| {
            let stays = loaded.not_after() >= now || records.names.contains_key(name);
            if !stays {
                let _ = self.writes.send((name.clone(), None));
            }
            stays
        });
        self.loaded.len() != before
    }

    fn publish_certificates(&self) {
        let certificates = self.loaded.values().map(|it| &it.certificate);
        self.control.apply_automatic(certificates);
    }

    fn update_challenges(&mut self, records: &Records) {
        let orders = records.orders.iter();
        let active = orders.filter_map(|(name, it)| Some((name.clone(), it.challenge.clone()?)));
        let waiting = records.names.iter().filter_map(|(name, record)| {
            let newest = record.pending.values().max_by_key(|it| it.created);
            let order = newest.filter(|it| now() < it.created + ORDER_LIFETIME)?;
            Some((name.clone(), order.challenge.clone()?))
        });
        let mut active: BTreeMap<_, _> = active.collect();
        for (name, challenge) in waiting {
            active.entry(name).or_insert(challenge);
        }
        let mut txt_records = Vec::new();
        for (name, record) in &records.names {
            for (value, cleanup) in &record.txt_records {
                txt_records.push((
                    hook::record_name(name, cleanup.alias.as_deref()),
                    value.clone(),
                ));
            }
        }
        if active == self.challenges && txt_records == self.txt_records {
            return;
        }
        let mut challenges = Challenges::default();
        for (record, value) in &txt_records {
            challenges.add_txt(record, value);
        }
        for (name, challenge) in &active {
            match challenge {
                Challenge::Http(proof) => challenges.add_http(name, proof),
                Challenge::TlsAlpn(proof) => {
                    if let Err(error) = challenges.add_tls_alpn(name, proof) {
                        tracing::error!(name, %error, "cannot answer an ACME challenge");
                    }
                }
            }
        }
        self.control.apply_challenges(challenges);
        self.challenges = active;
        self.txt_records = txt_records;
    }
}
