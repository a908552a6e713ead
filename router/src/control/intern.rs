//! Keeps upstreams and endpoints the same objects for as long as something uses them.
//!
//! Workers know pools, rests and counts by the ids of these objects. What did not change keeps its
//! id, and with it its warm connections; what did change gets a new one, so that no request rides on
//! a connection that was made under other rules.
//!
//! Files and the registry share one [`Interner`]. It counts who uses an object, so that a change
//! costs what it touches and nothing else; the last one to let go retires it.

use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use config::limits::TrafficLimits;
use config::route::{self, UpstreamProtocol};
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use registry::client_cas::ClientCas;
use registry_client::types::Check;

use super::names::expand;
use super::resolver::Addresses;
use crate::limits::Tenants;
use crate::tls::{ClientConfigs, Trust, UpstreamTls, UpstreamTlsError};
use crate::upstream::{Endpoint, Named, Retired, Upstream};

/// Upstreams, endpoints and TLS configurations by everything that they are made of. The tenant is
/// part of it: tenants share no connection, even to the same address.
#[derive(Default)]
pub(super) struct Interner {
    /// Numbers that are never used twice in the life of the process.
    last_id: u64,
    upstreams: HashTable<Used<Arc<Upstream>>>,
    endpoints: HashTable<Used<InternedEndpoint>>,
    tls: HashTable<Used<InternedTls>>,
    configs: ClientConfigs,
    hasher: RandomState,
    /// `None` without a route registry.
    pub(super) client_cas: Option<Arc<ClientCas>>,
    pub(super) tenants: Arc<Tenants>,
    /// What the DNS names of endpoints resolve to.
    pub(super) addresses: Addresses,
}

/// An endpoint as it is asked for.
pub(super) struct Wanted {
    pub(super) address: SocketAddr,
    pub(super) tls: Option<TlsHandle>,
    pub(super) weight: u16,
}

/// An upstream as it is asked for, apart from its endpoints.
pub(super) struct Spec<'a> {
    pub(super) tenant: &'a Arc<str>,
    pub(super) name: &'a Arc<str>,
    pub(super) protocol: UpstreamProtocol,
    pub(super) check: Option<&'a Check>,
    pub(super) limits: TrafficLimits,
}

/// A TLS configuration that [`Interner::tls`] has found or made.
#[derive(Clone)]
pub(super) struct TlsHandle {
    made: Arc<UpstreamTls>,
    /// Where its table has it.
    hash: u64,
}

struct Used<T> {
    value: T,
    uses: u32,
}

struct InternedEndpoint {
    endpoint: Arc<Endpoint>,
    /// The configuration that the endpoint has its own copy of.
    tls: Option<TlsHandle>,
}

struct InternedTls {
    tenant: Arc<str>,
    server_name: Box<str>,
    trust: OwnedTrust,
    made: Arc<UpstreamTls>,
}

/// [`Trust`], kept.
enum OwnedTrust {
    Authorities(Box<[u8]>),
    System,
    InsecureAcceptAny,
}

impl Interner {
    /// How many upstreams are in use.
    pub(super) fn upstreams(&self) -> usize {
        self.upstreams.len()
    }

    /// How many upstreams, endpoints and TLS configurations are in use.
    #[cfg(test)]
    pub(super) fn sizes(&self) -> [usize; 3] {
        [self.upstreams.len(), self.endpoints.len(), self.tls.len()]
    }

    /// From now on system authorities are read anew when they are needed.
    pub(super) fn forget_system_authorities(&mut self) {
        self.configs = ClientConfigs::new();
    }

    /// TLS towards a tenant's endpoints, the same configuration as before if there is one. To be
    /// handed to [`Interner::upstream`], which counts its use.
    pub(super) fn tls(
        &mut self,
        tenant: &Arc<str>,
        server_name: &str,
        trust: Trust<'_>,
        client_certificate: bool,
    ) -> Result<TlsHandle, UpstreamTlsError> {
        let hash = self.hasher.hash_one((&**tenant, server_name, trust));
        let known = self.tls.find(hash, |Used { value, .. }| {
            *value.server_name == *server_name
                && value.trust.borrowed() == trust
                && value.made.has_client_certificate() == client_certificate
                && value.tenant == *tenant
        });
        let made = match known {
            Some(known) => Arc::clone(&known.value.made),
            None => {
                let mut made = self.configs.for_upstream(server_name, trust)?;
                if client_certificate {
                    let cas = self
                        .client_cas
                        .as_ref()
                        .ok_or(UpstreamTlsError::NoRegistry)?;
                    made = made.with_client_certificate(cas, tenant);
                }
                let made = Arc::new(made);
                let value = InternedTls {
                    tenant: Arc::clone(tenant),
                    server_name: server_name.into(),
                    trust: trust.into(),
                    made: Arc::clone(&made),
                };
                let hasher = &self.hasher;
                self.tls
                    .insert_unique(hash, Used { value, uses: 0 }, |Used { value, .. }| {
                        hasher.hash_one((
                            &*value.tenant,
                            &*value.server_name,
                            value.trust.borrowed(),
                        ))
                    });
                made
            }
        };
        Ok(TlsHandle { made, hash })
    }

    /// [`Interner::upstream`] for the endpoints of a route file, which may be DNS names.
    pub(super) fn of_file(
        &mut self,
        spec: Spec<'_>,
        listed: &[route::Endpoint],
        tls: Option<TlsHandle>,
    ) -> Arc<Upstream> {
        let wanted = |(address, weight)| Wanted {
            address,
            tls: tls.clone(),
            weight,
        };
        let wanted: Vec<_> = expand(listed, &self.addresses)
            .into_iter()
            .map(wanted)
            .collect();
        let named = listed.iter().any(|it| it.name().is_some()).then(|| Named {
            endpoints: listed.to_vec(),
            tls: tls.map(|it| (it.made, it.hash)),
        });
        self.upstream(spec, &wanted, named)
    }

    /// The same upstream with the addresses that its names have now. Counts as a use.
    pub(super) fn with_current_addresses(&mut self, upstream: &Arc<Upstream>) -> Arc<Upstream> {
        let Some(named) = &upstream.named else {
            self.use_again(upstream);
            return Arc::clone(upstream);
        };
        let spec = Spec {
            tenant: &upstream.tenant,
            name: &upstream.name,
            protocol: upstream.protocol,
            check: upstream.check.as_ref(),
            limits: upstream.limits,
        };
        let tls = named
            .tls
            .clone()
            .map(|(made, hash)| TlsHandle { made, hash });
        self.of_file(spec, &named.endpoints, tls)
    }

    /// An upstream, the same object as before if there is one that is made of the same. Counts as a
    /// use, to be given back by [`Interner::release`].
    pub(super) fn upstream(
        &mut self,
        spec: Spec<'_>,
        wanted: &[Wanted],
        named: Option<Named>,
    ) -> Arc<Upstream> {
        let Spec {
            tenant,
            name,
            protocol,
            check,
            limits,
        } = spec;
        let weights = wanted.iter().map(|it| it.weight);
        let weights = (weights.clone().min() != weights.clone().max()).then(|| weights.collect());
        let endpoints: Vec<_> = wanted
            .iter()
            .map(|wanted| self.endpoint(tenant, protocol, wanted))
            .collect();
        let hash = hash_upstream(&self.hasher, tenant, name, &endpoints);
        let known = self.upstreams.find_mut(hash, |Used { value, .. }| {
            value.name == *name
                && value.tenant == *tenant
                && value.protocol == protocol
                && value.check.as_ref() == check
                && value.limits == limits
                && value.weights == weights
                && value.named.as_deref().map(identity) == named.as_ref().map(identity)
                && value.endpoints.len() == endpoints.len()
                && value.endpoints.iter().zip(&endpoints).all(same)
        });
        if let Some(known) = known {
            known.uses += 1;
            return Arc::clone(&known.value);
        }
        for endpoint in &endpoints {
            self.use_endpoint(endpoint);
        }
        let value = Arc::new(Upstream {
            limits,
            endpoints,
            weights,
            named: named.map(Box::new),
            check: check.cloned(),
            ..self.empty_upstream(tenant, Arc::clone(name), protocol)
        });
        let made = Arc::clone(&value);
        let hasher = &self.hasher;
        self.upstreams
            .insert_unique(hash, Used { value, uses: 1 }, |Used { value, .. }| {
                hash_upstream(hasher, &value.tenant, &value.name, &value.endpoints)
            });
        made
    }

    /// An upstream for a name that has no route. Its uses are not counted: the caller retires it.
    pub(super) fn without_endpoints(
        &mut self,
        tenant: &Arc<str>,
        protocol: UpstreamProtocol,
    ) -> Arc<Upstream> {
        Arc::new(self.empty_upstream(tenant, "registry".into(), protocol))
    }

    fn empty_upstream(
        &mut self,
        tenant: &Arc<str>,
        name: Arc<str>,
        protocol: UpstreamProtocol,
    ) -> Upstream {
        Upstream {
            id: self.next_id(),
            tenant: Arc::clone(tenant),
            owner: self.tenants.tenant(tenant),
            limits: TrafficLimits::default(),
            usage: OnceLock::new(),
            failures: 0.into(),
            name,
            protocol,
            endpoints: Vec::new(),
            weights: None,
            named: None,
            check: None,
            unhealthy: OnceLock::new(),
            retired: Retired::default(),
        }
    }

    /// Counts one more use of an upstream that has one.
    pub(super) fn use_again(&mut self, upstream: &Arc<Upstream>) {
        let hash = self.hash_of_upstream(upstream);
        let is_it = |used: &Used<Arc<Upstream>>| Arc::ptr_eq(&used.value, upstream);
        if let Some(used) = self.upstreams.find_mut(hash, is_it) {
            used.uses += 1;
        }
    }

    /// Gives one use of an upstream back. With the last one it is retired, and so are the endpoints
    /// that only it had: to be called when what is in force no longer leads to it.
    pub(super) fn release(&mut self, upstream: &Arc<Upstream>) {
        let hash = self.hash_of_upstream(upstream);
        let is_it = |used: &Used<Arc<Upstream>>| Arc::ptr_eq(&used.value, upstream);
        if !let_go(&mut self.upstreams, hash, is_it) {
            return;
        }
        upstream.retired.set();
        for endpoint in &upstream.endpoints {
            self.release_endpoint(endpoint);
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn endpoint(
        &mut self,
        tenant: &Arc<str>,
        protocol: UpstreamProtocol,
        wanted: &Wanted,
    ) -> Arc<Endpoint> {
        let (address, tls) = (wanted.address, wanted.tls.as_ref());
        let made = tls.map(|tls| &tls.made);
        let hash = hash_endpoint(&self.hasher, tenant, address, made);
        let known = self.endpoints.find(hash, |Used { value, .. }| {
            let known = &value.endpoint;
            known.address == address
                && known.protocol == protocol
                && known.tenant == *tenant
                && value.tls.as_ref().map(|it| Arc::as_ptr(&it.made)) == made.map(Arc::as_ptr)
        });
        if let Some(known) = known {
            return Arc::clone(&known.value.endpoint);
        }
        let endpoint = Arc::new(Endpoint {
            id: self.next_id(),
            tenant: Arc::clone(tenant),
            address,
            protocol,
            tls: made.map(|it| Arc::new(it.with_own_sessions())),
            retired: Retired::default(),
        });
        let value = InternedEndpoint {
            endpoint: Arc::clone(&endpoint),
            tls: tls.cloned(),
        };
        if let Some(tls) = tls {
            let is_it = |used: &Used<InternedTls>| Arc::ptr_eq(&used.value.made, &tls.made);
            if let Some(used) = self.tls.find_mut(tls.hash, is_it) {
                used.uses += 1;
            }
        }
        let hasher = &self.hasher;
        self.endpoints
            .insert_unique(hash, Used { value, uses: 0 }, |Used { value, .. }| {
                let it = &value.endpoint;
                hash_endpoint(hasher, &it.tenant, it.address, it.tls.as_ref())
            });
        endpoint
    }

    fn use_endpoint(&mut self, endpoint: &Arc<Endpoint>) {
        let hash = self.hash_of(endpoint);
        let is_it = |used: &Used<InternedEndpoint>| Arc::ptr_eq(&used.value.endpoint, endpoint);
        if let Some(used) = self.endpoints.find_mut(hash, is_it) {
            used.uses += 1;
        }
    }

    fn release_endpoint(&mut self, endpoint: &Arc<Endpoint>) {
        let hash = self.hash_of(endpoint);
        let is_it = |used: &Used<InternedEndpoint>| Arc::ptr_eq(&used.value.endpoint, endpoint);
        let tls = self
            .endpoints
            .find(hash, is_it)
            .and_then(|used| used.value.tls.clone());
        if !let_go(&mut self.endpoints, hash, is_it) {
            return;
        }
        endpoint.retired.set();
        if let Some(tls) = tls {
            let_go(&mut self.tls, tls.hash, |used| {
                Arc::ptr_eq(&used.value.made, &tls.made)
            });
        }
    }

    fn hash_of_upstream(&self, upstream: &Upstream) -> u64 {
        hash_upstream(
            &self.hasher,
            &upstream.tenant,
            &upstream.name,
            &upstream.endpoints,
        )
    }

    fn hash_of(&self, endpoint: &Endpoint) -> u64 {
        let tls = endpoint.tls.as_ref();
        hash_endpoint(&self.hasher, &endpoint.tenant, endpoint.address, tls)
    }
}

/// Takes one use away. True: that was the last one, and the table no longer has it.
fn let_go<T>(table: &mut HashTable<Used<T>>, hash: u64, is_it: impl Fn(&Used<T>) -> bool) -> bool {
    let Ok(mut entry) = table.find_entry(hash, is_it) else {
        return false;
    };
    entry.get_mut().uses -= 1;
    let last = entry.get().uses == 0;
    if last {
        entry.remove();
    }
    last
}

fn same((a, b): (&Arc<Endpoint>, &Arc<Endpoint>)) -> bool {
    Arc::ptr_eq(a, b)
}

fn identity(named: &Named) -> (&[route::Endpoint], Option<*const UpstreamTls>) {
    (
        &named.endpoints,
        named.tls.as_ref().map(|it| Arc::as_ptr(&it.0)),
    )
}

fn hash_upstream(
    hasher: &RandomState,
    tenant: &str,
    name: &str,
    endpoints: &[Arc<Endpoint>],
) -> u64 {
    // The endpoints' ids stand for protocol and TLS as well.
    let mut hash = hasher.hash_one((tenant, name));
    for endpoint in endpoints {
        hash = hasher.hash_one((hash, endpoint.id));
    }
    hash
}

fn hash_endpoint(
    hasher: &RandomState,
    tenant: &str,
    address: SocketAddr,
    tls: Option<&Arc<UpstreamTls>>,
) -> u64 {
    hasher.hash_one((tenant, address, tls.map(|it| &it.server_name)))
}

impl OwnedTrust {
    fn borrowed(&self) -> Trust<'_> {
        match self {
            Self::Authorities(pem) => Trust::Authorities(pem),
            Self::System => Trust::System,
            Self::InsecureAcceptAny => Trust::InsecureAcceptAny,
        }
    }
}

impl From<Trust<'_>> for OwnedTrust {
    fn from(trust: Trust<'_>) -> Self {
        match trust {
            Trust::Authorities(pem) => Self::Authorities(pem.into()),
            Trust::System => Self::System,
            Trust::InsecureAcceptAny => Self::InsecureAcceptAny,
        }
    }
}
