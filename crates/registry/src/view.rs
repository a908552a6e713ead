//! Everything that the store holds, in memory: fed by listings and batches, asked by the API and by
//! whoever publishes routes. Pure.

mod host_key;
mod owners;
mod relist;
mod source;
mod usage;
mod zone_options;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use aws_lc_rs::digest::{SHA256, digest};
use config::route::{HostMatch, RoutePolicy};
use registry_client::hex::to_hex;

use super::claims::zones_overlap;
use super::keys::{self, Key};
use super::record::{
    Instance, Limits, Ownership, RouteSource, TicketSecrets, Tls, Token, Trust, Zone,
};
use super::route::{RegistryRoute, RouteChange};
use super::store::{Batch, Event, KeyValue, LeaseId, Revision};
pub use host_key::HostKey;
pub use owners::Owners;
pub use relist::relist;
pub use source::{Source, resolve};
pub use usage::Usage;
use usage::Usages;
use zone_options::ZoneOptions;

/// Changes of routes that are remembered, so that a watch resumes.
const REMEMBERED: usize = 16_384;

/// All records, as of one revision.
#[derive(Debug, Default)]
pub struct View {
    revision: Revision,
    routes: BTreeMap<Arc<HostKey>, Vec<Source>>,
    /// The merged policy of each route that has options, made on first use. Long lists from many sources are costly to merge.
    policies: HashMap<HostMatch, OnceLock<RoutePolicy>>,
    /// Names by tenant: a tenant's list must not cost a walk over everybody's.
    held: BTreeMap<Arc<str>, BTreeSet<Arc<HostKey>>>,
    usages: Usages,
    instances: BTreeMap<(Arc<str>, Arc<str>), InstanceEntry>,
    zones: BTreeMap<Arc<str>, BTreeMap<HostMatch, ZoneEntry>>,
    zone_options: ZoneOptions,
    /// Tenants whose zones changed, or may have, since they were last asked for.
    rezoned: BTreeSet<Arc<str>>,
    limits: BTreeMap<Arc<str>, Limits>,
    owners: Owners,
    tokens: BTreeMap<String, Token>,
    tickets: Option<TicketSecrets>,
    tickets_fresh: bool,
    store_id: Option<String>,
    secrets_serial: Option<Vec<u8>>,
    listed: u64,
    /// Up to here revisions may be of a time that the store has gone back behind.
    void: Revision,
    unreadable: BTreeMap<String, String>,
    recent: VecDeque<(Revision, Arc<str>, HostMatch)>,
    /// Changes up to this revision are no longer remembered.
    forgotten: Revision,
    names: HashSet<Arc<str>>,
    /// With the digests of their authorities.
    tls: HashMap<Arc<Tls>, Option<Arc<str>>>,
    /// How many names and TLS there may be until unused ones are looked for.
    tidy_at: usize,
}

/// A registrar's announcement and its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceEntry {
    /// What it announced.
    pub record: Instance,
    /// What keeps it.
    pub lease: Option<LeaseId>,
    /// Of its key and value.
    pub bytes: u32,
}

/// A zone, and when it changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneEntry {
    /// What is leased.
    pub record: Zone,
    /// When it was written last.
    pub modified: Revision,
}

/// What a listing or a batch changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Rules whose routes may have changed.
    pub hosts: BTreeSet<HostKey>,
    /// Tenants whose zones may have changed.
    pub zones: BTreeSet<Arc<str>>,
    /// Whether the ticket secrets, or their being fresh, changed.
    pub tickets: bool,
    /// Whether the limits of a tenant changed.
    pub limits: bool,
    /// Whether the owner of a tenant changed.
    pub owners: bool,
    /// Whether the store's name changed.
    pub store_id: bool,
}

impl View {
    /// Up to where it has followed.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Which store its records are from; `None` if that store did not say.
    pub fn store_id(&self) -> Option<&str> {
        self.store_id.as_deref()
    }

    /// The serial of the platform's current secrets, as the store has it.
    pub fn secrets_serial(&self) -> Option<&[u8]> {
        self.secrets_serial.as_deref()
    }

    /// Counts the listings that it was made anew from. Changes since an older one are not known.
    pub fn listings(&self) -> u64 {
        self.listed
    }

    /// Takes what changed.
    pub fn apply(&mut self, batch: Batch) -> Changes {
        let mut changes = Changes::default();
        for event in batch.events {
            match event {
                Event::Put(entry) => self.put(entry, &mut changes),
                Event::Delete(key) => self.delete(&key, batch.revision, &mut changes),
            }
        }
        self.revision = self.revision.max(batch.revision);
        if self.names.len() + self.tls.len() > self.tidy_at {
            self.tidy();
        }
        changes
    }

    /// The route under a rule, if there is one.
    pub fn route(&self, host: &HostMatch) -> Option<RegistryRoute> {
        let sources = self.routes.get(&HostKey(host.clone()))?;
        let route = match self.policies.get(host) {
            Some(merged) => source::resolve_cached(host, sources, merged),
            None => resolve(host, sources),
        };
        Some(self.zone_options.apply(route?))
    }

    /// What has to be told of a rule that changed.
    pub fn change(&self, host: &HostMatch) -> RouteChange {
        match self.route(host) {
            Some(route) => RouteChange::Set(Arc::new(route)),
            None => RouteChange::Gone(host.clone()),
        }
    }

    /// Every route.
    pub fn routes(&self) -> impl Iterator<Item = RegistryRoute> {
        let all = self.routes.iter();
        all.filter_map(|(host, sources)| resolve(&host.0, sources))
            .map(|it| self.zone_options.apply(it))
    }

    /// The sources of a rule: none if there is no such route.
    pub fn sources(&self, host: &HostMatch) -> &[Source] {
        let sources = self.routes.get(&HostKey(host.clone()));
        sources.map_or(&[], Vec::as_slice)
    }

    /// Rules in order after `after`, of one tenant or of all.
    pub fn hosts_after<'a>(
        &'a self,
        tenant: Option<&str>,
        after: Option<&HostMatch>,
    ) -> Box<dyn Iterator<Item = &'a HostMatch> + 'a> {
        let after = after.map(|host| Arc::new(HostKey(host.clone())));
        let from = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        match tenant {
            None => Box::new(self.routes.range(from).map(|(host, _)| &host.0)),
            Some(tenant) => match self.held.get(tenant) {
                None => Box::new(std::iter::empty()),
                Some(held) => Box::new(held.range(from).map(|host| &host.0)),
            },
        }
    }

    /// Tenants that hold rules.
    pub fn holders(&self) -> impl Iterator<Item = &Arc<str>> {
        self.held.keys()
    }

    /// Rules within a suffix with whoever has a source there, in order.
    pub fn within<'a>(
        &'a self,
        suffix: &'a str,
    ) -> impl Iterator<Item = (&'a HostMatch, &'a str)> + 'a {
        // Its own rule comes first: a star is less than whatever may stand in a name.
        let first = HostKey(HostMatch::Suffix(suffix.to_owned()));
        self.routes
            .range::<HostKey, _>(&first..)
            .take_while(move |(key, _)| is_within(&key.0, suffix))
            .flat_map(|(key, sources)| sources.iter().map(|it| (&key.0, &*it.tenant)))
    }

    /// How many rules a tenant holds.
    pub fn held_by(&self, tenant: &str) -> usize {
        self.held.get(tenant).map_or(0, BTreeSet::len)
    }

    /// How much a tenant has.
    pub fn usage(&self, tenant: &str) -> Usage {
        Usage {
            routes: self.held_by(tenant),
            ..self.usages.of(tenant)
        }
    }

    /// How many rules there are.
    pub fn len(&self) -> usize {
        self.routes.len()
    }

    /// Whether there is no rule.
    pub fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }

    /// An instance's announcement.
    pub fn instance(&self, tenant: &str, instance: &str) -> Option<&InstanceEntry> {
        self.instances.get(&(tenant.into(), instance.into()))
    }

    /// Announcements in order after (tenant, instance).
    pub fn instances_after(
        &self,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = (&str, &str, &InstanceEntry)> {
        let from = after.map_or(Bound::Unbounded, |(tenant, instance)| {
            Bound::Excluded((tenant.into(), instance.into()))
        });
        let found = self.instances.range((from, Bound::Unbounded));
        found.map(|((tenant, instance), entry)| (&**tenant, &**instance, entry))
    }

    /// Zones of one tenant.
    pub fn zones_of(&self, tenant: &str) -> impl Iterator<Item = (&HostMatch, &ZoneEntry)> {
        self.zones.get(tenant).into_iter().flatten()
    }

    /// A zone.
    pub fn zone(&self, tenant: &str, pattern: &HostMatch) -> Option<&ZoneEntry> {
        self.zones.get(tenant)?.get(pattern)
    }

    /// Zones in order after (tenant, pattern), of one tenant or of all.
    pub fn zones_after<'a>(
        &'a self,
        tenant: Option<&'a str>,
        after: Option<(&'a str, &'a HostMatch)>,
    ) -> impl Iterator<Item = (&'a str, &'a HostMatch, &'a ZoneEntry)> {
        let first = tenant.max(after.map(|(owner, _)| owner));
        let from = (
            first.map_or(Bound::Unbounded, Bound::Included),
            Bound::Unbounded,
        );
        let tenants = self.zones.range::<str, _>(from);
        tenants
            .take_while(move |(owner, _)| tenant.is_none_or(|tenant| ***owner == *tenant))
            .flat_map(move |(owner, zones)| {
                let begun = after.filter(|(before, _)| **before == **owner);
                let from = begun.map_or(Bound::Unbounded, |(_, pattern)| Bound::Excluded(pattern));
                let rest = zones.range((from, Bound::Unbounded));
                rest.map(move |(pattern, zone)| (&**owner, pattern, zone))
            })
    }

    /// Tenants whose zones changed, or may have, since this was asked last.
    pub fn take_rezoned(&mut self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.rezoned)
    }

    /// Traffic limits, by tenant.
    pub fn limits(&self) -> &BTreeMap<Arc<str>, Limits> {
        &self.limits
    }

    /// The owners of tenants.
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Tokens in order after an id.
    pub fn tokens_after(&self, after: Option<&str>) -> impl Iterator<Item = (&str, &Token)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let found = self.tokens.range::<str, _>((from, Bound::Unbounded));
        found.map(|(id, token)| (id.as_str(), token))
    }

    /// One token.
    pub fn token(&self, id: &str) -> Option<&Token> {
        self.tokens.get(id)
    }

    /// The secrets of session tickets, and whether the newest is still young.
    pub fn tickets(&self) -> (Option<&TicketSecrets>, bool) {
        (self.tickets.as_ref(), self.tickets_fresh)
    }

    /// Keys that could not be read, with the reason.
    pub fn unreadable(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        let all = self.unreadable.iter();
        all.map(|(key, reason)| (key.as_str(), reason.as_str()))
    }

    /// Whether what the store says of itself is a newer version's.
    pub fn is_of_newer_store(&self) -> bool {
        [keys::STORE_ID, keys::STORE_FORMAT]
            .iter()
            .any(|key| self.unreadable.contains_key(*key))
    }

    /// Rules that changed after a revision, each once and with whose they are or were; `None` if
    /// that is no longer known.
    pub fn changed_since(&self, after: Revision) -> Option<Vec<(Arc<str>, HostMatch)>> {
        if after < self.forgotten || after > self.revision {
            return None;
        }
        let newer = self.recent.iter().rev();
        let mut seen = HashSet::new();
        let mut found: Vec<_> = newer
            .take_while(|(revision, ..)| *revision > after)
            .filter(|(_, tenant, host)| seen.insert((tenant, host)))
            .map(|(_, tenant, host)| (Arc::clone(tenant), host.clone()))
            .collect();
        found.reverse();
        Some(found)
    }

    /// Whether somebody who kept a revision may go on from there: it is of no past that the store
    /// has gone back behind, as one restored from a backup has.
    pub fn can_resume(&self, after: Revision) -> bool {
        self.void == Revision::default() || after > self.void
    }

    /// Records of the next `most` rules after `after`, and the last of these rules: with
    /// [`View::kept_tickets`], what a router needs to serve on without the store.
    pub fn kept_routes(
        &self,
        after: Option<&HostMatch>,
        most: usize,
    ) -> (Vec<KeyValue>, Option<HostMatch>) {
        let after = after.map(|host| HostKey(host.clone()));
        let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.routes.range::<HostKey, _>((from, Bound::Unbounded));
        let (mut records, mut last) = (Vec::new(), None);
        for (key, sources) in next.take(most) {
            let host = &key.0;
            last = Some(host);
            records.extend(sources.iter().map(|source| {
                let mut spec = source.spec.clone();
                spec.tls = source.tls.as_deref().cloned();
                KeyValue {
                    key: keys::route(host, &source.tenant, &source.name),
                    value: serde_json::to_vec(&spec).expect("a route is JSON").into(),
                    created: source.created,
                    modified: source.modified,
                    lease: None,
                }
            }));
        }
        (records, last.cloned())
    }

    /// See [`View::kept_routes`].
    pub fn kept_zones(&self) -> Vec<KeyValue> {
        let record = |(tenant, pattern, zone): (&str, &HostMatch, &ZoneEntry)| KeyValue {
            key: keys::zone(tenant, pattern),
            value: serde_json::to_vec(&zone.record)
                .expect("a zone is JSON")
                .into(),
            created: zone.modified,
            modified: zone.modified,
            lease: None,
        };
        self.zones_after(None, None).map(record).collect()
    }

    /// See [`View::kept_routes`].
    pub fn kept_limits(&self) -> Vec<KeyValue> {
        let record = |(tenant, limits): (&Arc<str>, &Limits)| KeyValue {
            key: keys::limits(tenant),
            value: serde_json::to_vec(limits).expect("limits are JSON").into(),
            created: self.revision,
            modified: self.revision,
            lease: None,
        };
        self.limits.iter().map(record).collect()
    }

    /// See [`View::kept_routes`].
    pub fn kept_owners(&self) -> Vec<KeyValue> {
        let record = |(tenant, owner): (&Arc<str>, &Arc<str>)| {
            let ownership = Ownership {
                owner: owner.to_string(),
            };
            KeyValue {
                key: keys::owner(tenant),
                value: serde_json::to_vec(&ownership)
                    .expect("an owner is JSON")
                    .into(),
                created: self.revision,
                modified: self.revision,
                lease: None,
            }
        };
        self.owners.by_tenant().iter().map(record).collect()
    }

    /// See [`View::kept_routes`].
    pub fn kept_tickets(&self) -> Option<KeyValue> {
        self.tickets.as_ref().map(|secrets| KeyValue {
            key: keys::TICKET_SECRETS.to_owned(),
            value: serde_json::to_vec(secrets).expect("they are JSON").into(),
            created: self.revision,
            modified: self.revision,
            lease: None,
        })
    }

    fn put(&mut self, entry: KeyValue, changes: &mut Changes) {
        self.unreadable.remove(&entry.key);
        let result = match Key::parse(&entry.key) {
            None => Err("is not a key that this version recognizes".to_owned()),
            Some(Key::Route {
                host,
                tenant,
                source,
            }) => self.put_source(host, tenant, source, &entry, changes),
            Some(Key::Instance { tenant, instance }) => parse(&entry).map(|record| {
                let (lease, bytes) = (entry.lease, bytes_of(&entry));
                let key = (self.name(tenant), self.name(instance));
                self.usages.add(&key.0, 1, bytes);
                let entry = InstanceEntry {
                    record,
                    lease,
                    bytes,
                };
                if let Some(old) = self.instances.insert(key, entry) {
                    self.usages.take(tenant, 1, old.bytes);
                }
            }),
            Some(Key::Zone { tenant, pattern }) => parse(&entry).map(|record| {
                let (tenant, modified) = (self.name(tenant), entry.modified);
                let zone = ZoneEntry { record, modified };
                self.set_zone_options(&tenant, &pattern, &zone.record.options, modified, changes);
                self.rezoned.insert(Arc::clone(&tenant));
                changes.zones.insert(Arc::clone(&tenant));
                self.zones.entry(tenant).or_default().insert(pattern, zone);
            }),
            Some(Key::Limits(tenant)) => parse(&entry).map(|limits| {
                changes.limits = true;
                self.limits.insert(tenant.into(), limits);
            }),
            Some(Key::Owner(tenant)) => parse(&entry).map(|Ownership { owner }| {
                changes.owners = true;
                self.owners.set(tenant, &owner);
            }),
            Some(Key::Token(id)) => parse(&entry).map(|token| {
                self.tokens.insert(id.to_owned(), token);
            }),
            Some(Key::TicketSecrets) => parse(&entry).map(|secrets| {
                changes.tickets = true;
                self.tickets = Some(secrets);
            }),
            Some(Key::TicketFresh) => {
                changes.tickets = true;
                self.tickets_fresh = true;
                Ok(())
            }
            Some(Key::StoreId) => match keys::parse_store_id(&entry.value) {
                Some(id) => {
                    changes.store_id = true;
                    self.store_id = Some(id.to_owned());
                    Ok(())
                }
                None => Err("is not a valid store ID".to_owned()),
            },
            Some(Key::SecretsSerial) => {
                self.secrets_serial = Some(entry.value.to_vec());
                Ok(())
            }
            // Routers with `acme:` follow these separately.
            Some(Key::Acme | Key::AcmeName | Key::ClientCa) => Ok(()),
            Some(Key::EtcdUsers | Key::ReleasedPort(_)) => Ok(()),
            Some(Key::StoreFormat) if keys::knows_format(&entry.value) => Ok(()),
            Some(Key::StoreFormat) => Err(
                "marks the store as managed by a newer version: this router will not change it"
                    .to_owned(),
            ),
        };
        if let Err(reason) = result {
            // What it said before no longer holds either.
            self.delete(&entry.key, entry.modified, changes);
            self.unreadable.insert(entry.key, reason);
        }
    }

    fn put_source(
        &mut self,
        host: HostMatch,
        tenant: &str,
        name: &str,
        entry: &KeyValue,
        changes: &mut Changes,
    ) -> Result<(), String> {
        let mut spec: Box<RouteSource> = parse(entry)?;
        if spec.endpoints.is_empty() {
            return Err("has no endpoint".to_owned());
        }
        if spec
            .policy
            .allow
            .as_ref()
            .is_some_and(|it| it.ranges().is_empty())
        {
            tracing::warn!(%host, "route has an unknown option and rejects all clients; upgrade this router");
        }
        let (tls, ca) = spec.tls.take().map(|tls| self.shared_tls(tls)).unzip();
        let source = Source {
            tenant: self.name(tenant),
            name: self.name(name),
            spec,
            tls,
            ca: ca.flatten(),
            created: entry.created,
            modified: entry.modified,
            lease: entry.lease,
            bytes: bytes_of(entry),
        };
        let tenant = Arc::clone(&source.tenant);
        let key = match self.routes.get_key_value(&HostKey(host.clone())) {
            Some((key, _)) => Arc::clone(key),
            None => Arc::new(HostKey(host)),
        };
        let sources = self.routes.entry(Arc::clone(&key)).or_default();
        self.usages.add(&tenant, 0, source.bytes);
        let same = |it: &Source| (&it.tenant, &it.name) == (&source.tenant, &source.name);
        let place = sources.iter().position(same);
        let same_policy = match place {
            Some(place) => sources[place].spec.policy == source.spec.policy,
            None => source.spec.policy.is_empty(),
        };
        match place {
            Some(place) => {
                self.usages.take(&tenant, 0, sources[place].bytes);
                sources[place] = source;
            }
            None => {
                sources.push(source);
                sources.shrink_to_fit();
            }
        }
        self.expire_policy(&key, &tenant, same_policy);
        let held = self.held.entry(Arc::clone(&tenant)).or_default();
        held.insert(Arc::clone(&key));
        self.remember(entry.modified, tenant, &key, changes);
        Ok(())
    }

    fn delete(&mut self, key: &str, revision: Revision, changes: &mut Changes) {
        self.unreadable.remove(key);
        match Key::parse(key) {
            None => {}
            Some(Key::Route {
                host,
                tenant,
                source,
            }) => self.delete_source(host, tenant, source, revision, changes),
            Some(Key::Instance { tenant, instance }) => {
                if let Some(old) = self.instances.remove(&(tenant.into(), instance.into())) {
                    self.usages.take(tenant, 1, old.bytes);
                }
            }
            Some(Key::Zone { tenant, pattern }) => {
                if let Some(zones) = self.zones.get_mut(tenant) {
                    zones.remove(&pattern);
                    if zones.is_empty() {
                        self.zones.remove(tenant);
                    }
                }
                let tenant = self.name(tenant);
                self.set_zone_options(
                    &tenant,
                    &pattern,
                    &RoutePolicy::default(),
                    revision,
                    changes,
                );
                changes.zones.insert(Arc::clone(&tenant));
                self.rezoned.insert(tenant);
            }
            Some(Key::Limits(tenant)) => changes.limits |= self.limits.remove(tenant).is_some(),
            Some(Key::Owner(tenant)) => changes.owners |= self.owners.remove(tenant),
            Some(Key::Token(id)) => {
                self.tokens.remove(id);
            }
            Some(Key::TicketSecrets) => {
                changes.tickets = true;
                self.tickets = None;
            }
            Some(Key::TicketFresh) => {
                changes.tickets = true;
                self.tickets_fresh = false;
            }
            Some(Key::StoreId) => {
                changes.store_id = true;
                self.store_id = None;
            }
            Some(Key::SecretsSerial) => self.secrets_serial = None,
            Some(
                Key::StoreFormat
                | Key::Acme
                | Key::AcmeName
                | Key::ClientCa
                | Key::EtcdUsers
                | Key::ReleasedPort(_),
            ) => {}
        }
    }

    fn delete_source(
        &mut self,
        host: HostMatch,
        tenant: &str,
        source: &str,
        revision: Revision,
        changes: &mut Changes,
    ) {
        let key = HostKey(host);
        let Some(sources) = self.routes.get_mut(&key) else {
            return;
        };
        let theirs = |it: &Source| *it.tenant == *tenant;
        let Some(place) = sources
            .iter()
            .position(|it| theirs(it) && *it.name == *source)
        else {
            return;
        };
        let Source {
            tenant,
            bytes,
            spec,
            ..
        } = sources.remove(place);
        self.usages.take(&tenant, 0, bytes);
        if !sources.iter().any(theirs)
            && let Some(held) = self.held.get_mut(&tenant)
        {
            held.remove(&key);
            if held.is_empty() {
                self.held.remove(&tenant);
            }
        }
        if sources.is_empty() {
            self.routes.remove(&key);
        }
        self.expire_policy(&key, &tenant, spec.policy.is_empty());
        self.remember(revision, tenant, &key, changes);
    }

    fn set_zone_options(
        &mut self,
        tenant: &Arc<str>,
        pattern: &HostMatch,
        options: &RoutePolicy,
        revision: Revision,
        changes: &mut Changes,
    ) {
        if !self.zone_options.set(tenant, pattern, options) {
            return;
        }
        let held = self.held.get(tenant).into_iter().flatten();
        let affected = Vec::from_iter(held.filter(|it| zones_overlap(pattern, &it.0)).cloned());
        for host in affected {
            self.remember(revision, Arc::clone(tenant), &host, changes);
        }
    }

    /// After a source of `tenant` changed: drops the route's merged policy, unless it still holds.
    fn expire_policy(&mut self, host: &HostKey, tenant: &str, same_policy: bool) {
        if same_policy && !self.policies.contains_key(&host.0) {
            return;
        }
        let sources = self.routes.get(host).map_or(&[][..], Vec::as_slice);
        if sources.iter().all(|it| it.spec.policy.is_empty()) {
            self.policies.remove(&host.0);
        } else if !same_policy || sources.iter().any(|it| *it.tenant != *tenant) {
            self.policies.insert(host.0.clone(), OnceLock::new());
        }
    }

    fn remember(
        &mut self,
        revision: Revision,
        tenant: Arc<str>,
        host: &HostKey,
        changes: &mut Changes,
    ) {
        if self.recent.len() == REMEMBERED
            && let Some((revision, ..)) = self.recent.pop_front()
        {
            self.forgotten = self.forgotten.max(revision);
        }
        self.recent.push_back((revision, tenant, host.0.clone()));
        changes.hosts.insert(host.clone());
    }

    /// One object for all that have the same name: a hundred thousand routes have few tenants.
    fn name(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.names.get(name) {
            return Arc::clone(known);
        }
        let name: Arc<str> = name.into();
        self.names.insert(Arc::clone(&name));
        name
    }

    /// The same for TLS, which may hold whole certificates.
    fn shared_tls(&mut self, tls: Tls) -> (Arc<Tls>, Option<Arc<str>>) {
        if let Some((known, ca)) = self.tls.get_key_value(&tls) {
            return (Arc::clone(known), ca.clone());
        }
        let ca = match &tls.trust {
            Trust::CaPem(pem) => Some(
                to_hex(digest(&SHA256, pem.as_bytes()).as_ref())
                    .as_str()
                    .into(),
            ),
            Trust::System | Trust::InsecureAcceptAnyCertificate => None,
        };
        let tls = Arc::new(tls);
        self.tls.insert(Arc::clone(&tls), Option::clone(&ca));
        (tls, ca)
    }

    /// Lets go of names and TLS that nothing has any more.
    fn tidy(&mut self) {
        self.names.retain(|name| Arc::strong_count(name) > 1);
        self.tls.retain(|tls, _| Arc::strong_count(tls) > 1);
        self.tidy_at = 2 * (self.names.len() + self.tls.len()) + 1024;
    }
}

fn bytes_of(entry: &KeyValue) -> u32 {
    u32::try_from(entry.key.len() + entry.value.len()).unwrap_or(u32::MAX)
}

fn is_within(host: &HostMatch, suffix: &str) -> bool {
    host.without_star().ends_with(suffix)
}

/// A panic while it was changed may have left out a change; the next listing mends that.
pub(super) fn lock(view: &Mutex<View>) -> MutexGuard<'_, View> {
    view.lock().unwrap_or_else(PoisonError::into_inner)
}

fn parse<T: serde::de::DeserializeOwned>(entry: &KeyValue) -> Result<T, String> {
    // serde's message may quote the value, and a value may hold a secret: the place is enough.
    serde_json::from_slice(&entry.value)
        .map_err(|error| format!("cannot be read, at column {}", error.column()))
}

#[cfg(test)]
mod tests;
