//! Which cluster a host belongs to. Every host stores it, and no command touches a host of another cluster.

use anyhow::{Result, anyhow};
use config::cluster::ClusterSpec;
use serde::{Deserialize, Serialize};

use crate::layout;

/// Hexadecimal digits of an ID.
const ID_LENGTH: usize = 32;

/// A cluster's identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// `name` in `cluster.yaml`.
    pub name: String,
    /// `dns.zone` in `cluster.yaml`. Empty on a host that has no ID yet.
    pub zone: String,
    /// Tells apart clusters of the same name. Empty on a host that was set up before clusters had one.
    pub id: String,
}

/// Where a host stores it.
#[must_use]
pub fn path() -> String {
    format!("{}/cluster.json", layout::STATE)
}

impl Identity {
    /// The identity of a cluster that has no hosts yet.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn generate(spec: &ClusterSpec) -> Result<Self> {
        let mut id = [0; ID_LENGTH / 2];
        aws_lc_rs::rand::fill(&mut id).map_err(|_| anyhow!("cannot generate random numbers"))?;
        Ok(Self {
            name: spec.name.clone(),
            zone: spec.dns.zone.to_string(),
            id: format!("{:0ID_LENGTH$x}", u128::from_be_bytes(id)),
        })
    }

    /// Takes the ID that the cluster's hosts already have. Workers count only if no master has one, as after the loss of all
    /// masters, and only with the same DNS zone.
    ///
    /// # Errors
    /// If masters have different IDs.
    pub fn adopt(mut self, masters: &[(&str, &Self)], workers: &[&Self]) -> Result<Self> {
        let is_candidate = |it: &Self| it.name == self.name && it.has_id();
        let mut masters = masters.iter().filter(|(_, it)| is_candidate(it));
        let first = masters.next();
        if let Some((one, its)) = first
            && let Some((other, _)) = masters.find(|(_, it)| it.id != its.id)
        {
            return Err(anyhow!(
                "{one} and {other} belong to different clusters that are both named {}: check their addresses",
                self.name
            ));
        }
        let worker = || {
            workers
                .iter()
                .find(|it| is_candidate(it) && it.zone == self.zone)
        };
        if let Some(found) = first.map(|(_, it)| it).or_else(worker) {
            self.id = found.id.clone();
        }
        Ok(self)
    }

    /// Checks that a host with the identity `found` may be used for this cluster.
    ///
    /// # Errors
    /// If it belongs to another one.
    pub fn owns(&self, found: &Self) -> Result<()> {
        let other = if found.name != self.name {
            format!("the cluster {:.63}, not to {}", found.name, self.name)
        } else if found.has_id() && found.id != self.id {
            format!("another cluster that is also named {}", self.name)
        } else {
            return Ok(());
        };
        Err(anyhow!(
            "the host belongs to {other}: check its address. To reuse it, remove it from that cluster or reinstall it"
        ))
    }

    /// The ID comes from a host, and becomes part of a file name on the operator's machine.
    fn has_id(&self) -> bool {
        self.id.len() == ID_LENGTH && self.id.bytes().all(|it| it.is_ascii_hexdigit())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(name: &str, zone: &str, digit: &str) -> Identity {
        Identity {
            name: name.to_owned(),
            zone: zone.to_owned(),
            id: digit.repeat(ID_LENGTH),
        }
    }

    #[test]
    fn a_host_of_another_name_or_id_is_refused() {
        let own = identity("acme", "a.org", "1");
        for (found, is_own) in [
            (identity("acme", "a.org", "1"), true),
            (identity("acme", "moved.org", "1"), true),
            (identity("acme", "", ""), true),
            (identity("acme", "a.org", "2"), false),
            (identity("globex", "a.org", "1"), false),
            (identity("globex", "", ""), false),
        ] {
            assert_eq!(own.owns(&found).is_ok(), is_own, "{found:?}");
        }
    }

    #[test]
    fn masters_choose_the_id_and_workers_only_in_their_absence() {
        let id = |masters: &[(&str, &Identity)], workers: &[&Identity]| {
            let adopted = identity("acme", "a.org", "0").adopt(masters, workers);
            adopted.ok().map(|it| it.id[..1].to_owned())
        };
        let (one, two) = (
            identity("acme", "a.org", "1"),
            identity("acme", "a.org", "2"),
        );
        assert_eq!(id(&[("m1", &one)], &[&two]).unwrap(), "1");
        assert_eq!(id(&[], &[&two]).unwrap(), "2");
        assert_eq!(id(&[("m1", &one), ("m2", &two)], &[]), None);
        for other in [
            identity("acme", "staging.org", "2"),
            identity("globex", "a.org", "2"),
            identity("acme", "a.org", "/"),
        ] {
            assert_eq!(id(&[], &[&other]).unwrap(), "0", "{other:?}");
        }
    }
}
