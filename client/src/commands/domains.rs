//! `domain`.

use anyhow::Result;
use reqwest::Method;
use tenant_api::Cluster;

use super::Account;
use crate::cli::Domain;
use crate::output::{self, table};
use crate::prompt;

impl Account {
    pub(super) fn domain(&self, command: Domain) -> Result<()> {
        let cluster: Cluster = match command {
            Domain::List { cluster } => self.unredacted(&cluster)?,
            Domain::Add { target, domain } => self.follow(
                self.send(Method::PUT, &[&target.cluster, "domains", &domain], &())?,
                &target,
            )?,
            Domain::Remove {
                target,
                domain,
                yes,
            } => {
                prompt::confirm(
                    yes,
                    &format!("Visitors will no longer reach {domain}."),
                    "yes",
                )?;
                self.follow(
                    self.send(Method::DELETE, &[&target.cluster, "domains", &domain], &())?,
                    &target,
                )?
            }
        };
        output::result(self.json, &cluster.domains, |it| describe(it))
    }
}

pub(super) fn describe(domains: &[tenant_api::Domain]) -> String {
    if domains.is_empty() {
        return "The cluster has no domains.\n".to_owned();
    }
    let state =
        |domain: &tenant_api::Domain| domain.problem.as_deref().unwrap_or("ready").to_owned();
    let mut text = table(
        ["DOMAIN", "STATE"],
        domains.iter().map(|it| [it.name.clone(), state(it)]),
    );
    let records = domains.iter().flat_map(|it| &it.missing_records);
    let records =
        Vec::from_iter(records.map(|it| [it.name.clone(), it.kind.clone(), it.value.clone()]));
    if !records.is_empty() {
        text += &format!(
            "\nCreate or correct these records at your DNS provider:\n{}",
            table(["NAME", "TYPE", "VALUE"], records)
        );
    }
    text
}
