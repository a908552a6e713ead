//! Finds hosts on which flanneld has to restart because its view of the network is out of date.
//!
//! flanneld writes its lease only at startup and once a day, and misses changes to other leases when etcd was compacted while it
//! was disconnected. That happens after a restore, and when a host is replaced or gets another address.

use std::collections::{BTreeMap, BTreeSet};

use agent::call::Call;
use serde_json::Value;

use crate::model::plan::Seen;
use crate::model::render::flannel::{DEVICE, mac_address};
use crate::model::state::etcd::Lease;

const QUESTION: &str = "flannel-peers";

/// What every host is asked.
pub(crate) fn questions() -> BTreeMap<String, Call> {
    let line = ["ip", "-json", "neighbour", "show", "dev", DEVICE];
    [(
        QUESTION.to_owned(),
        Call::Command(line.map(str::to_owned).into()),
    )]
    .into()
}

/// The hosts to restart, in order and with reasons.
pub(super) fn outdated<'a>(hosts: &[Seen<'a>], leases: &[Lease]) -> Vec<(&'a str, String)> {
    let current = hosts.iter().filter_map(|seen| {
        let address = seen.host.address;
        let mac = mac_address(address);
        let mut leases = leases.iter();
        Some((
            address,
            leases.find(|it| it.address == address && it.mac == mac)?,
        ))
    });
    let current = BTreeMap::from_iter(current);
    let lease = |seen: &Seen<'_>| current.get(&seen.host.address).copied();
    let (announced, missing): (Vec<&Seen<'a>>, Vec<&Seen<'a>>) =
        hosts.iter().partition(|it| lease(it).is_some());
    let own = "its lease in etcd is missing or out of date";
    let mut restarts: Vec<_> = missing
        .iter()
        .map(|seen| (seen.host.name.as_str(), own.to_owned()))
        .collect();
    for seen in &announced {
        let table = seen.facts.answer(QUESTION);
        let table = table.and_then(|it| serde_json::from_str::<Vec<Value>>(it).ok());
        let entries = table.as_ref().map(|table| {
            let entries = table.iter();
            BTreeSet::from_iter(
                entries.map(|entry| (entry["dst"].as_str(), entry["lladdr"].as_str())),
            )
        });
        let knows = |lease: &Lease| {
            let entry = (Some(&*lease.gateway), Some(&*lease.mac));
            entries
                .as_ref()
                .is_none_or(|entries| entries.contains(&entry))
        };
        // Leases that are about to be rewritten count too: this flanneld may be too stuck to notice.
        let mut others = hosts.iter().filter(|it| it.host.name != seen.host.name);
        if let Some(other) = others.find(|it| !lease(it).is_some_and(knows)) {
            let reason = format!(
                "its route to the pods of {} is out of date",
                other.host.name
            );
            restarts.push((&seen.host.name, reason));
        }
    }
    restarts
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use agent::facts::{CommandFact, Facts};
    use config::cluster::ClusterSpec;
    use serde_json::json;

    use super::*;
    use crate::model::render::flannel;
    use crate::model::state::etcd::leases;

    /// Three hosts. `wrong_lease` has a random MAC address in etcd, and `wrong_table` has one for its peers.
    fn restarted(wrong_lease: Option<usize>, wrong_table: Option<usize>) -> Vec<String> {
        let text = include_str!("../../../../config/examples/cluster.yaml");
        let spec = ClusterSpec::parse(text, Path::new("/cluster.yaml")).unwrap();
        let mac = |index: usize, is_wrong: bool| match is_wrong {
            true => "aa:bb:cc:dd:ee:ff".to_owned(),
            false => mac_address(spec.masters[index].address),
        };
        let mut listed = String::new();
        let mut facts = Vec::new();
        for (index, host) in spec.masters.iter().enumerate() {
            let data = json!({"VtepMAC": mac(index, wrong_lease == Some(index))});
            let value = json!({"PublicIP": host.address, "BackendData": data});
            listed += &format!("{}10.244.{index}.0-24\n{value}\n", flannel::SUBNETS);
            let entry = |it| json!({"dst": format!("10.244.{it}.0"), "lladdr": mac(it, wrong_table == Some(index))});
            let table: Value = (0..3).filter(|it| *it != index).map(entry).collect();
            let answer = CommandFact {
                status: Some(0),
                stdout: table.to_string(),
                stderr: String::new(),
            };
            facts.push(Facts {
                commands: [(QUESTION.to_owned(), answer)].into(),
                ..Facts::default()
            });
        }
        let seen = spec.hosts().zip(&facts);
        let seen: Vec<Seen<'_>> = seen
            .map(|((role, host), facts)| Seen { role, host, facts })
            .collect();
        let restarts = outdated(&seen, &leases(&listed));
        restarts.iter().map(|it| it.0.to_owned()).collect()
    }

    #[test]
    fn flanneld_restarts_where_it_is_out_of_date_and_lease_owners_go_first() {
        assert_eq!(restarted(None, None), [""; 0]);
        assert_eq!(restarted(None, Some(1)), ["master-2"]);
        assert_eq!(
            restarted(Some(2), None),
            ["master-3", "master-1", "master-2"]
        );
    }
}
