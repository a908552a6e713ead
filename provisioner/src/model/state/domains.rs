//! Which of a tenant's own domains its cluster may serve. Pure.

use std::collections::BTreeMap;

use agent::component::Shared;
use agent::facts::{Facts, FileFact};
use agent::{layout, sha256};
use config::cluster::ClusterSpec;
use serde::Serialize;
use tenant_api::DnsRecord;

use crate::model::pki::rotation::first_service_account_key;

const PROOF_PREFIX: &str = "gatehouse-cluster=";

/// An entry of `domains`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Domain {
    pub name: String,
    /// The TXT record that proves its ownership.
    pub txt_name: String,
    pub txt_value: String,
    /// What it must resolve to.
    pub cname: String,
    /// Why it is not ready.
    pub problem: Option<String>,
    /// The records that keep it from being ready.
    pub missing_records: Vec<DnsRecord>,
}

/// Who has leased a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    Nobody,
    Cluster,
    Other,
}

/// The value of a cluster's TXT records; `None` before it has keys. A restored cluster has had the same first ServiceAccount key, and a new
/// cluster of the same name does not.
pub(crate) fn proof(spec: &ClusterSpec, facts: &BTreeMap<String, Facts>) -> Option<String> {
    let key = spec.masters.iter().find_map(|it| {
        let facts = facts.get(&it.name)?;
        let public = facts.answer(layout::shared(Shared::ServiceAccountPublic));
        match facts.files.get(layout::shared(Shared::ServiceAccountKey))? {
            FileFact::File { sha256, .. } => {
                public.and_then(first_service_account_key).or(Some(sha256))
            }
            _ => None,
        }
    })?;
    Some(format!(
        "{PROOF_PREFIX}{}",
        &sha256::of(format!("{} {key}", spec.name))[..32]
    ))
}

impl Domain {
    /// Why the cluster may not have the name. A lease outlasts a DNS outage, and ends when the records name only other clusters.
    pub(crate) fn obstacle(
        &self,
        records: &Result<Vec<String>, String>,
        holder: Holder,
    ) -> Option<String> {
        let Self {
            txt_name,
            txt_value,
            cname,
            ..
        } = self;
        // Some DNS consoles store the quotes that users type.
        let values = records
            .iter()
            .flatten()
            .map(|it| it.trim().trim_matches('"'));
        let proofs = Vec::from_iter(values.filter(|it| it.starts_with(PROOF_PREFIX)));
        let cause = match (proofs.contains(&txt_value.as_str()), holder, records) {
            (true, Holder::Other, _) => {
                return Some(format!(
                    "another cluster has it: remove it there, or delete that cluster's TXT record at {txt_name}"
                ));
            }
            (true, ..) => return None,
            _ if !proofs.is_empty() => " (the current record is for another cluster)".to_owned(),
            (_, Holder::Cluster, _) => return None,
            (.., Ok(_)) => String::new(),
            (.., Err(error)) => format!(" (the lookup failed: {error})"),
        };
        Some(format!(
            "create the TXT record {txt_name} with the value {txt_value} and a CNAME to {cname}{cause}"
        ))
    }

    pub(crate) fn txt_record(&self) -> DnsRecord {
        DnsRecord {
            name: self.txt_name.clone(),
            kind: "TXT".to_owned(),
            value: self.txt_value.clone(),
        }
    }

    pub(crate) fn cname_record(&self) -> DnsRecord {
        DnsRecord {
            name: self.name.clone(),
            kind: "CNAME".to_owned(),
            value: self.cname.clone(),
        }
    }

    pub(crate) fn message(&self) -> Option<String> {
        Some(format!(
            "{} is not ready: {}",
            self.name,
            self.problem.as_ref()?
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_gained_only_by_proof_and_lost_only_to_another_proof() {
        let [ours, theirs] = ["gatehouse-cluster=1", "gatehouse-cluster=12"];
        let domain = Domain {
            name: String::new(),
            txt_name: String::new(),
            txt_value: ours.to_owned(),
            cname: String::new(),
            problem: None,
            missing_records: Vec::new(),
        };
        let found = |values: &[&str]| Ok(values.iter().map(ToString::to_string).collect());
        for (records, expected) in [
            (found(&[ours]), [true, true, false]),
            (
                found(&[theirs, &format!("\"{ours}\" ")]),
                [true, true, false],
            ),
            (found(&[theirs]), [false, false, false]),
            (found(&["v=spf1 -all"]), [false, true, false]),
            (Err("timed out".to_owned()), [false, true, false]),
        ] {
            let served = [Holder::Nobody, Holder::Cluster, Holder::Other]
                .map(|it| domain.obstacle(&records, it).is_none());
            assert_eq!(served, expected, "{records:?}");
        }
    }
}
