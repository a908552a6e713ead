//! The commands that change a cluster.

use anyhow::{Context as _, Result, bail, ensure};
use reqwest::Method;
use serde_json::Value;
use tenant_api::{Cluster, Extensible, OperationState, Order, Parameters, State, Undelete, Update};

use super::Account;
use super::operation::known_state;
use crate::cli::{Hosts, Target};
use crate::output::{self, one_line, progress};
use crate::prompt;

/// The parameters whose text is a list with commas.
const LISTS: [&str; 5] = [
    "domains",
    "api_allow",
    "apps_allow",
    "apps_deny",
    "accept_data_loss",
];

pub(super) fn parameters(hosts: Option<Hosts>, set: Vec<(String, Value)>) -> Result<Parameters> {
    let mut all = Parameters::new();
    if let Some(Hosts { workers, size }) = hosts {
        all.extend(workers.map(|it| ("workers".to_owned(), it.into())));
        all.extend(size.map(|it| ("size".to_owned(), it.into())));
    }
    for (name, mut value) in set {
        if let Some(text) = value.as_str().filter(|_| LISTS.contains(&&*name)) {
            value = text.split([',', ' ']).filter(|it| !it.is_empty()).collect();
        }
        ensure!(
            !all.contains_key(&name),
            "the parameter {name} is given twice"
        );
        all.insert(name, value);
    }
    Ok(all)
}

impl Account {
    pub(super) fn create(&self, target: &Target, order: &Order) -> Result<()> {
        self.finish_creating(self.send(Method::PUT, &[&target.cluster], order)?, target)
    }

    pub(super) fn undelete(&self, target: &Target, request: &Undelete) -> Result<()> {
        self.finish_creating(
            self.send(Method::POST, &[&target.cluster, "undelete"], request)?,
            target,
        )
    }

    fn finish_creating(&self, accepted: Cluster, target: &Target) -> Result<()> {
        let name = accepted.summary.name.clone();
        if accepted.summary.state == State::Failed {
            let advice = if accepted.backups.is_empty() {
                "delete"
            } else {
                "undelete"
            };
            bail!(
                "{}. Run `gatehouse {advice} {name}` first",
                accepted.summary.operation.description
            );
        }
        let cluster = self.follow(accepted, target)?;
        if let Extensible::Unknown(state) = &cluster.summary.state {
            let text = format!(
                "The cluster has the state `{state}`, which this version of gatehouse does not know. When it is ready, run `gatehouse use {name}`."
            );
            return self.print(&cluster, &text);
        }
        if cluster.summary.state == State::Creating {
            return self.print(
                &cluster,
                &format!("When it is ready, run `gatehouse use {name}`."),
            );
        }
        let advice = || {
            format!(
                "the cluster is ready, but kubectl is not set up; retry with `gatehouse use {name}`"
            )
        };
        let context = self.add_context(&name).with_context(advice)?;
        self.print(
            &cluster,
            &format!("The cluster {name} is ready, and kubectl's context is now {context}."),
        )
    }

    pub(super) fn update(&self, target: &Target, update: &Update) -> Result<()> {
        let accepted: Cluster = self.send(Method::PATCH, &[&target.cluster], update)?;
        if known_state(&accepted.summary.operation)? != OperationState::InProgress {
            let text = match update.parameters.contains_key("accept_data_loss") {
                true => {
                    "The loss is accepted. Volumes of a worker that is down are restored once another worker has room: see `gatehouse show`."
                }
                false => "The cluster is as you asked; no host had to change.",
            };
            return self.print(&accepted, text);
        }
        let cluster = self.follow(accepted, target)?;
        output::result(self.json, &cluster, |_| String::new())
    }

    /// Scripts have always upgraded without `--yes`, so only a person at a terminal is asked.
    pub(super) fn upgrade(&self, target: &Target, yes: bool) -> Result<()> {
        if !yes
            && prompt::is_interactive()
            && let Cluster { summary, .. } = self.get(&[&target.cluster])?
            && let Some(version) = summary.upgrade.filter(|_| summary.state != State::Updating)
        {
            let warning = format!(
                "This upgrades {} to the newest release, with Kubernetes {version}. Pods may restart, and it cannot be undone.",
                target.cluster
            );
            prompt::confirm(false, &warning, "yes")?;
        }
        let update = Update {
            upgrade: true,
            ..Update::default()
        };
        self.update(target, &update)
    }

    pub(super) fn cancel(&self, target: &Target) -> Result<()> {
        let accepted = self.send(Method::POST, &[&target.cluster, "cancel"], &())?;
        let (cluster, operation) = self.wait(accepted, target)?;
        match known_state(&operation)? {
            OperationState::Succeeded => bail!(
                "the update had finished before it could be cancelled: undo it with another update"
            ),
            OperationState::InProgress => {
                self.print(&cluster, "The update stops after its current step.")
            }
            OperationState::Failed => self.print(
                &cluster,
                &format!(
                    "{}. The cluster has its earlier parameters.",
                    operation.description
                ),
            ),
        }
    }

    pub(super) fn delete(&self, target: &Target, yes: bool) -> Result<()> {
        let (name, before): (_, Cluster) = (&target.cluster, self.get(&[&target.cluster])?);
        if before.summary.state != State::Deleting && before.summary.state != State::Deleted {
            let undo = match before.undelete_seconds {
                0 => "That cannot be undone.".to_owned(),
                seconds => format!("You can undo that for {}.", span(seconds)),
            };
            let warning = format!(
                "This deletes the cluster {name} of the account {}, with its applications and volumes. {undo}",
                self.name
            );
            prompt::confirm(yes, &warning, name)?;
        }
        let cluster = self.follow(self.send(Method::DELETE, &[name], &())?, target)?;
        // A delete whose final backup fails leaves the cluster running.
        if cluster.summary.state == State::Deleted
            && let Err(error) = self.remove_context(name)
        {
            progress(&format!("warning: its kubectl context is left: {error:#}"));
        }
        match &cluster.summary.restorable_until {
            Some(time) => self.print(
                &cluster,
                &format!("Until {time}, `gatehouse undelete {name}` brings it back."),
            ),
            None => output::result(self.json, &cluster, |_| String::new()),
        }
    }

    fn print(&self, cluster: &Cluster, text: &str) -> Result<()> {
        output::result(self.json, cluster, |_| one_line(text) + "\n")
    }
}

pub(super) fn span(seconds: u64) -> String {
    match seconds {
        172_800.. => format!("{} days", seconds / 86_400),
        7200.. => format!("{} hours", seconds / 3600),
        120.. => format!("{} minutes", seconds / 60),
        1 => "1 second".to_owned(),
        _ => format!("{seconds} seconds"),
    }
}
