//! Corrects the leases by the hosts that an adopted cluster runs on. Pure.

use super::PoolError;
use super::leases::{Lease, Leases, Record, State};
use crate::hosts::provider::Host;

/// See [`Pool::adopt`](super::Pool::adopt). A refusal changes nothing.
pub(super) fn adopt(
    leases: &mut Leases,
    cluster: &str,
    tenant: &str,
    hosts: &[(String, Host)],
    may_take: bool,
) -> Result<Vec<String>, PoolError> {
    let is_same =
        |record: &Record, host: &Host| record.name == host.id && record.address == host.address;
    for (_, host) in hosts {
        let record = leases
            .0
            .iter()
            .find(|record| record.is_listed && is_same(record, host));
        let obstacle = match record.map(|record| &record.state) {
            None => "is not in `pool.hosts`: add it".to_owned(),
            Some(State::Leased(other)) if other.cluster != cluster && !may_take => {
                format!("is leased to the cluster {}", other.cluster)
            }
            Some(State::Reimaging { .. }) if !may_take => "is being reimaged".to_owned(),
            Some(_) => continue,
        };
        return Err(PoolError::Rejected(format!(
            "its host {} ({}) {obstacle}",
            host.id, host.address
        )));
    }
    let mut newly_leased = Vec::new();
    for record in &mut leases.0 {
        let Some((key, host)) = hosts.iter().find(|(_, host)| is_same(record, host)) else {
            if let State::Leased(lease) = &record.state
                && lease.cluster == cluster
            {
                record.state = State::Quarantined {
                    lease: lease.clone(),
                    reason: "it has left its cluster since the backup".to_owned(),
                };
            }
            continue;
        };
        let state = State::Leased(Lease {
            cluster: cluster.to_owned(),
            key: key.clone(),
            tenant: tenant.to_owned(),
        });
        if record.state != state {
            newly_leased.push(record.name.clone());
            record.state = state;
            // The host may have been reinstalled before this cluster got it.
            record.host_key.clone_from(&host.host_key);
            record.hook = None;
        }
    }
    Ok(newly_leased)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use config::pool::PoolFile;

    use super::*;

    fn host(number: u8) -> (String, Host) {
        let host = Host {
            id: format!("h{number}"),
            ..Host::at([10, 0, 0, number].into())
        };
        (format!("key-{number}"), host)
    }

    #[test]
    fn another_clusters_host_is_taken_only_from_older_leases() {
        let text = "hosts: [{name: h1, address: 10.0.0.1}, {name: h2, address: 10.0.0.2}, {name: h3, address: 10.0.0.3}]";
        let mut leases = Leases::default();
        leases.reconcile(&PoolFile::parse(text, Path::new("pool.yaml")).unwrap().hosts);
        assert_eq!(
            adopt(&mut leases, "k1", "a", &[host(1), host(2)], false).unwrap(),
            ["h1", "h2"]
        );

        let before = leases.clone();
        assert!(adopt(&mut leases, "k2", "b", &[host(3), host(2)], false).is_err());
        assert!(adopt(&mut leases, "k2", "b", &[host(3), host(4)], true).is_err());
        assert_eq!(leases, before);

        assert_eq!(
            adopt(&mut leases, "k2", "b", &[host(2)], true).unwrap(),
            ["h2"]
        );
        assert_eq!(
            adopt(&mut leases, "k1", "a", &[host(3)], true).unwrap(),
            ["h3"]
        );
        assert!(matches!(leases.0[0].state, State::Quarantined { .. }));
        assert_eq!([leases.list("k1").len(), leases.list("k2").len()], [1, 1]);
    }
}
