//! Leases of TCP ports. A leased port is the zone `tcp:PORT`, so its routes are claimed and evicted like those of a name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use config::route::HostMatch;
use config::router::TcpPorts;
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds, unix_seconds};

use super::{Decision, FileNames, of_newer_version, transact};
use crate::keys::{self, Key};
use crate::problem::{Problem, reason};
use crate::record::{ReleasedPort, Zone};
use crate::shared::RouteRegistry;
use crate::store::{KeyValue, Put, Revision, Transaction};
use crate::view::Owners;

/// Once this fraction of the pool is in quarantine because of one owner, its tenants reuse those ports.
const QUARANTINE_SHARE_DIVISOR: usize = 20;

/// A request for a port from the pool.
#[derive(Clone, Copy, Debug)]
pub struct Lease<'a> {
    /// Who wants it.
    pub tenant: &'a str,
    /// The zone whose addresses and options it gets.
    pub like: &'a HostMatch,
    /// Which one; any if absent.
    pub port: Option<u16>,
    /// The number of ports with which the tenant needs no further one.
    pub up_to: Option<u16>,
}

/// Returns all ports of the tenant, and the one that is new.
///
/// # Errors
/// If the tenant lacks the zone or is at its quota, or no such port is free.
pub async fn lease_port(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    settings: &TcpPorts,
    lease: Lease<'_>,
) -> Result<(Revision, (Vec<u16>, Option<u16>)), Problem> {
    let Lease { tenant, like, .. } = lease;
    let _turn = registry.locks.take(tenant).await?;
    let model = keys::zone(tenant, like);
    let ranges = [keys::all_zones(), keys::released_ports()];
    let owner = PortOwner::of(tenant, registry.view().owners());
    let outcome = transact(registry, &ranges, |listing| {
        let Some(zone) = listing.entries.iter().find(|it| it.key == model) else {
            return Err(Problem::not_found(format!(
                "tenant {tenant} has no zone {like}"
            )));
        };
        let parsed = serde_json::from_slice::<Zone>(&zone.value).ok();
        let parsed = parsed
            .filter(|_| !Zone::is_newer(&zone.value))
            .ok_or_else(of_newer_version)?;
        let pool = Pool::of(&listing.entries, settings, unix_seconds(SystemTime::now()));
        let mut own = pool.ports_of(tenant);
        let is_in_a_file = |port| {
            files
                .file_conflict(&HostMatch::of_port(port), tenant, false)
                .is_some()
        };
        let Some(port) = pool.choose(lease, owner.as_ref(), is_in_a_file)? else {
            return Ok(Decision::Nothing((own, None)));
        };
        own.push(port);
        own.sort_unstable();
        let put = Put {
            key: keys::zone(tenant, &HostMatch::of_port(port)),
            value: serde_json::to_vec(&Zone {
                shared: false,
                ..parsed
            })
            .expect("a zone is JSON")
            .into(),
            lease: None,
        };
        let transaction = Transaction {
            present: vec![model.clone()],
            puts: vec![put],
            deletes: vec![keys::released_port(port)],
            ..Transaction::default()
        };
        Ok(Decision::Commit(transaction, (own, Some(port))))
    });
    Ok(outcome.await?)
}

/// The record that starts a port's quarantine.
pub(super) fn release(tenant: &str, owner: Option<String>, port: u16) -> Put {
    let record = ReleasedPort {
        tenant: tenant.to_owned(),
        owner,
        at: unix_seconds(SystemTime::now()),
    };
    Put {
        key: keys::released_port(port),
        value: serde_json::to_vec(&record)
            .expect("a record is JSON")
            .into(),
        lease: None,
    }
}

/// The owner of the tenant that asks for a port.
struct PortOwner {
    name: String,
    tenants: BTreeSet<String>,
}

impl PortOwner {
    fn of(tenant: &str, owners: &Owners) -> Option<Self> {
        let name = owners.of(tenant)?;
        Some(Self {
            name: name.to_owned(),
            tenants: owners.tenants(name).map(str::to_owned).collect(),
        })
    }
}

/// Who has, or had, each port. Pure.
///
/// An owner is charged for the ports that its tenants hold, and for those that they have released until the quarantine ends. It gets a
/// further port only while it is charged for fewer than are free, or for fewer than `ports_per_tenant`. The quarantine protects an
/// owner's clients from other owners, so its own tenants may take those ports, and a tenant's churn never meets the limit.
pub(super) struct Pool<'a> {
    settings: &'a TcpPorts,
    holders: BTreeMap<u16, &'a str>,
    released: BTreeMap<u16, ReleasedPort>,
    now: u64,
}

impl<'a> Pool<'a> {
    pub(super) fn of(entries: &'a [KeyValue], settings: &'a TcpPorts, now: u64) -> Self {
        let (mut holders, mut released) = (BTreeMap::new(), BTreeMap::new());
        for entry in entries {
            match Key::parse(&entry.key) {
                Some(Key::Zone { tenant, pattern }) => {
                    holders.extend(pattern.port().map(|it| (it, tenant)))
                }
                Some(Key::ReleasedPort(port)) => {
                    released.extend(serde_json::from_slice(&entry.value).map(|it| (port, it)))
                }
                _ => {}
            }
        }
        Self {
            settings,
            holders,
            released,
            now,
        }
    }

    /// Fails while a port that another tenant has released is in quarantine.
    pub(super) fn check_quarantine(&self, tenant: &str, port: u16) -> Result<(), Problem> {
        match self.quarantined_until(tenant, port) {
            None => Ok(()),
            Some(end) => Err(unavailable(format!(
                "port {port} is in quarantine until {}, because another tenant had it",
                rfc3339_seconds(from_unix_seconds(end))
            ))),
        }
    }

    fn quarantined_until(&self, tenant: &str, port: u16) -> Option<u64> {
        self.end_of_quarantine(self.released.get(&port).filter(|it| it.tenant != tenant)?)
    }

    fn end_of_quarantine(&self, released: &ReleasedPort) -> Option<u64> {
        let end = released
            .at
            .saturating_add(self.settings.quarantine.as_secs());
        (end > self.now).then_some(end)
    }

    /// Without those that the router no longer listens on.
    fn ports_of(&self, tenant: &str) -> Vec<u16> {
        let own = self
            .holders
            .iter()
            .filter(|it| *it.1 == tenant && self.settings.contains(*it.0));
        own.map(|it| *it.0).collect()
    }

    /// Fails if an owner is charged for its whole share of the pool.
    fn check_share(
        &self,
        owner: &PortOwner,
        quarantined: usize,
        free: usize,
    ) -> Result<(), Problem> {
        let is_own = |(port, tenant): &(&u16, &&str)| {
            owner.tenants.contains(**tenant)
                && self.settings.pool.is_some_and(|pool| pool.contains(**port))
        };
        let charged = self.holders.iter().filter(is_own).count() + quarantined;
        if charged < free.max(self.settings.ports_per_tenant.into()) {
            return Ok(());
        }
        let detail = format!(
            "{} already has {charged} TCP ports in all, which is its share of the pool: reuse one, or ask the operator to extend `tcp.pool`",
            owner.name
        );
        Err(Problem::conflict(reason::TOO_MANY_PORTS, detail))
    }

    /// `None` if the tenant already has what it asks for.
    fn choose(
        &self,
        lease: Lease<'_>,
        owner: Option<&PortOwner>,
        is_in_a_file: impl Fn(u16) -> bool,
    ) -> Result<Option<u16>, Problem> {
        let own = self.ports_of(lease.tenant);
        if lease.port.is_some_and(|it| own.contains(&it))
            || lease.up_to.is_some_and(|it| own.len() >= it.into())
        {
            return Ok(None);
        }
        let Some(pool) = self.settings.pool else {
            return Err(unavailable(
                "the routers have no TCP ports to lease: ask the operator to set `tcp.pool`"
                    .to_owned(),
            ));
        };
        let quota = self.settings.ports_per_tenant;
        if own.len() >= quota.into() {
            let detail = format!(
                "tenant {} already has its {quota} TCP ports: reuse one, or ask the operator for more",
                lease.tenant
            );
            return Err(Problem::conflict(reason::TOO_MANY_PORTS, detail));
        }
        let is_free = |port| !self.holders.contains_key(&port) && !is_in_a_file(port);
        let mut quarantined = Vec::new();
        let mut free_count = 0;
        for port in (pool.first..=pool.last).filter(|port| is_free(*port)) {
            match self
                .released
                .get(&port)
                .filter(|it| self.end_of_quarantine(it).is_some())
            {
                None => free_count += 1,
                Some(released)
                    if owner.is_some_and(|owner| released.owner.as_ref() == Some(&owner.name)) =>
                {
                    quarantined.push((released.tenant != lease.tenant, released.at, port));
                }
                Some(_) => {}
            }
        }
        let share = owner.map_or(Ok(()), |owner| {
            self.check_share(owner, quarantined.len(), free_count)
        });
        if let Some(port) = lease.port {
            if !pool.contains(port) {
                return Err(unavailable(format!(
                    "port {port} is outside the pool {pool}"
                )));
            }
            if !is_free(port) {
                return Err(unavailable(format!(
                    "port {port} belongs to another tenant"
                )));
            }
            if quarantined.iter().all(|(.., own)| *own != port) {
                self.check_quarantine(lease.tenant, port)?;
                share?;
            }
            return Ok(Some(port));
        }
        // A deleted cluster may be restored, and should then get its ports back. So another tenant takes them only if it has to.
        let pool_size = usize::from(pool.last - pool.first) + 1;
        let must_reuse = share.is_err()
            || free_count == 0
            || quarantined.len() > pool_size / QUARANTINE_SHARE_DIVISOR;
        if let Some((.., port)) = quarantined.iter().min().filter(|_| must_reuse) {
            return Ok(Some(*port));
        }
        share?;
        // The tenant's own former ports come first, then those that nobody has had, then the longest unused.
        let rank = |port| match self.released.get(&port) {
            Some(it) if it.tenant == lease.tenant => (0, 0, port),
            None => (1, 0, port),
            Some(it) => (2, it.at, port),
        };
        let ranked = BTreeSet::from_iter((pool.first..=pool.last).map(rank));
        let mut ports = ranked.into_iter().map(|it| it.2);
        match ports.find(|&it| is_free(it) && self.quarantined_until(lease.tenant, it).is_none()) {
            Some(port) => Ok(Some(port)),
            None => Err(unavailable(format!(
                "the pool {pool} has no free port: ask the operator to extend `tcp.pool`"
            ))),
        }
    }
}

fn unavailable(detail: String) -> Problem {
    Problem::conflict(reason::PORT_UNAVAILABLE, detail)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use config::guard::PortRange;
    use proptest::prelude::*;

    use super::*;

    const QUARANTINE: u64 = 10;
    const IN_A_FILE: u16 = 12;

    fn default_settings() -> TcpPorts {
        TcpPorts {
            ports: Vec::new(),
            pool: Some(PortRange {
                first: 20_000,
                last: 20_999,
            }),
            ports_per_tenant: 5,
            quarantine: Duration::from_secs(7 * 86_400),
        }
    }

    /// The names of an owner's clusters.
    fn clusters(owner: &str, count: usize) -> PortOwner {
        PortOwner {
            name: owner.to_owned(),
            tenants: (0..count)
                .map(|number| format!("{owner}-{number:03}"))
                .collect(),
        }
    }

    /// Leases ports until the tenant is refused, and returns them.
    fn lease_all<'a>(pool: &mut Pool<'a>, owner: &PortOwner, tenant: &'a str) -> Vec<u16> {
        let like = HostMatch::of_port(1);
        let lease = Lease {
            tenant,
            like: &like,
            port: None,
            up_to: None,
        };
        while let Ok(Some(port)) = pool.choose(lease, Some(owner), |_| false) {
            pool.holders.insert(port, tenant);
            pool.released.remove(&port);
        }
        pool.ports_of(tenant)
    }

    #[test]
    fn an_owner_gets_at_most_half_of_the_ports_that_others_leave() {
        let settings = default_settings();
        let owners = ["a", "b", "c", "d"].map(|name| clusters(name, 110));
        let mut pool = Pool::of(&[], &settings, 0);
        let leased = owners.each_ref().map(|owner| {
            let ports = owner
                .tenants
                .iter()
                .map(|tenant| lease_all(&mut pool, owner, tenant).len());
            ports.sum::<usize>()
        });
        assert_eq!(leased, [500, 250, 125, 63]);
    }

    #[test]
    fn a_pipeline_reuses_its_quarantined_ports_and_is_never_refused() {
        let settings = default_settings();
        let owner = clusters("a", 20 + 140);
        let mut pool = Pool::of(&[], &settings, 0);
        for (number, tenant) in owner.tenants.iter().enumerate() {
            let ports = lease_all(&mut pool, &owner, tenant);
            assert_eq!(ports.len(), 5);
            // Twenty clusters stay, and ten a day come and go.
            for port in ports.into_iter().filter(|_| number >= 20) {
                pool.holders.remove(&port);
                let released = ReleasedPort {
                    tenant: tenant.clone(),
                    owner: Some(owner.name.clone()),
                    at: pool.now,
                };
                pool.released.insert(port, released);
            }
            pool.now += 8640;
        }
        assert!(pool.released.len() <= 55, "{}", pool.released.len());
        let other = clusters("b", 1);
        let like = HostMatch::of_port(1);
        let newest = pool
            .released
            .iter()
            .max_by_key(|it| it.1.at)
            .map(|it| *it.0);
        let lease = Lease {
            tenant: "b-000",
            like: &like,
            port: newest,
            up_to: None,
        };
        pool.choose(lease, Some(&other), |_| false).unwrap_err();
    }

    proptest! {
        #[test]
        fn no_order_of_leases_and_releases_gives_a_port_to_two_tenants_within_the_quarantine(
            steps in prop::collection::vec((0..3usize, prop::option::of(9..17u16), any::<bool>(), 0..6u64), 0..60),
        ) {
            let range = PortRange { first: 10, last: 15 };
            let settings = TcpPorts { ports: Vec::new(), pool: Some(range), ports_per_tenant: 2, quarantine: Duration::from_secs(QUARANTINE) };
            let (mut pool, like) = (Pool::of(&[], &settings, 0), HostMatch::of_port(1));
            for (tenant, port, releases, pause) in steps {
                let tenant = ["a", "b", "c"][tenant];
                pool.now += pause;
                let own = pool.ports_of(tenant);
                if let (true, Some(&port)) = (releases, own.first()) {
                    pool.holders.remove(&port);
                    pool.released.insert(port, ReleasedPort { tenant: tenant.to_owned(), owner: None, at: pool.now });
                    continue;
                }
                let may_have = |it: u16| {
                    range.contains(it) && it != IN_A_FILE && port.is_none_or(|port| port == it) && own.len() < 2
                        && !pool.holders.contains_key(&it)
                        && pool.released.get(&it).is_none_or(|it| it.tenant == tenant || pool.now - it.at >= QUARANTINE)
                };
                match pool.choose(Lease { tenant, like: &like, port, up_to: None }, None, |it| it == IN_A_FILE) {
                    Ok(Some(port)) => {
                        prop_assert!(may_have(port));
                        pool.holders.insert(port, tenant);
                        pool.released.remove(&port);
                    }
                    Ok(None) => prop_assert!(own.contains(&port.unwrap())),
                    Err(_) => prop_assert!(!(0..20).any(may_have)),
                }
            }
        }
    }
}
