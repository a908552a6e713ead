//! `plans`, `list`, `show` and `history`.

mod applications;

use anyhow::{Context as _, Result};
use serde_json::Value;
use tenant_api::{
    Cluster, Clusters, Extensible, Operation, OperationState, Plan, Plans, State, Summary,
};

use super::{Account, domains};
use crate::api::Api;
use crate::output::{self, one_line, or_dash, table, word};

pub(super) fn plans(api: &Api, name: Option<&str>, as_json: bool) -> Result<()> {
    let plans: Plans = api.get(&["plans"])?;
    if let Some(name) = name {
        let plan = plans.plans.iter().find(|it| it.name == name);
        return output::result(
            as_json,
            plan.with_context(|| format!("there is no plan {name}: see `gatehouse plans`"))?,
            parameters,
        );
    }
    output::result(as_json, &plans, |plans| {
        let row = |plan: &Plan| {
            let properties = &plan.create_schema["properties"];
            let workers = properties.get("workers").map_or("1".to_owned(), choices);
            [
                plan.name.clone(),
                plans.kubernetes.clone(),
                workers,
                choices(&properties["size"]),
                plan.description.clone(),
            ]
        };
        let mut text = table(
            ["PLAN", "KUBERNETES", "WORKERS", "SIZES", "DESCRIPTION"],
            plans.plans.iter().map(row),
        );
        if !plans.sizes.is_empty() {
            let rows = plans.sizes.iter().map(|it| {
                [
                    it.name.clone(),
                    it.cpus.to_string(),
                    applications::size(it.memory_bytes),
                ]
            });
            text += &format!("\n{}", table(["SIZE", "CPUS", "MEMORY"], rows));
        }
        text
    })
}

fn parameters(plan: &Plan) -> String {
    let properties = plan.create_schema["properties"]
        .as_object()
        .into_iter()
        .flatten();
    let rows = properties.map(|(name, it)| {
        [
            name.clone(),
            choices(it),
            text(&it["default"]),
            text(&it["description"]),
        ]
    });
    table(["PARAMETER", "VALUES", "DEFAULT", "DESCRIPTION"], rows)
}

/// The values that a schema allows.
fn choices(schema: &Value) -> String {
    match (schema.get("enum"), schema.get("maximum")) {
        (Some(values), _) => text(values),
        (_, Some(maximum)) => format!("{} to {maximum}", schema["minimum"]),
        _ => text(&schema["type"]),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(text)).join(", "),
        other => other.to_string(),
    }
}

impl Account {
    pub(super) fn list(&self) -> Result<()> {
        output::result(self.json, &self.get(&[])?, |list: &Clusters| {
            let row = |it: &Summary| {
                [
                    it.name.clone(),
                    word(&it.state),
                    it.plan.clone(),
                    it.kubernetes.clone(),
                    it.workers.to_string(),
                    remark(it),
                ]
            };
            let clusters = if list.clusters.is_empty() {
                "No clusters yet: run `gatehouse create NAME`.\n".to_owned()
            } else {
                table(
                    ["NAME", "STATE", "PLAN", "KUBERNETES", "WORKERS", "NOTE"],
                    list.clusters.iter().map(row),
                )
            };
            let (used, quota) = (list.used, list.quota);
            output::progress(&format!(
                "Quota used: {} of {} clusters, {} of {} hosts.",
                used.clusters, quota.clusters, used.hosts, quota.hosts
            ));
            clusters
        })
    }

    pub(super) fn show(&self, cluster: &str) -> Result<()> {
        output::result(self.json, &self.get(&[cluster])?, details)
    }

    /// Fails for a member, to whom the broker sends empty lists.
    pub(super) fn unredacted(&self, name: &str) -> Result<Cluster> {
        let cluster: Cluster = self.get(&[name])?;
        anyhow::ensure!(
            cluster.role != Some(tenant_api::Role::Member.into()),
            "a member sees only the state of the cluster {name}: ask one of its administrators"
        );
        Ok(cluster)
    }

    pub(super) fn history(&self, cluster: &str) -> Result<()> {
        let Cluster {
            summary,
            mut history,
            ..
        } = self.unredacted(cluster)?;
        history.insert(0, summary.operation);
        let row = |it: &Operation| {
            [
                it.started.clone(),
                or_dash(it.requested_by.as_ref()),
                or_dash(it.request.as_ref()),
                if it.state == OperationState::Succeeded {
                    word(&it.state)
                } else {
                    it.description.clone()
                },
            ]
        };
        output::result(self.json, &history, |history| {
            table(
                ["STARTED", "USER", "REQUEST", "RESULT"],
                history.iter().map(row),
            )
        })
    }
}

/// A newer release may have the same Kubernetes, and newer add-ons or fixes.
fn upgrade_target(cluster: &Summary) -> Option<&str> {
    let version = cluster.upgrade.as_deref()?;
    Some(if version == cluster.kubernetes {
        "a newer release with the same Kubernetes"
    } else {
        version
    })
}

fn remark(cluster: &Summary) -> String {
    match (
        &cluster.state,
        &cluster.restorable_until,
        upgrade_target(cluster),
    ) {
        (
            Extensible::Known(State::Creating | State::Updating | State::Deleting | State::Failed),
            ..,
        ) => cluster.operation.description.clone(),
        (_, Some(time), _) => format!("can be restored until {time}"),
        _ if !cluster.notices.is_empty() => format!("notices: {}", cluster.notices.len()),
        (.., Some(version)) => format!("can be upgraded to {version}"),
        _ => String::new(),
    }
}

fn details(cluster: &Cluster) -> String {
    let (summary, operation) = (&cluster.summary, &cluster.summary.operation);
    let mut facts = vec![
        ("Name", summary.name.clone()),
        ("ID", summary.id.clone()),
        ("State", word(&summary.state)),
        ("Plan", summary.plan.clone()),
        ("Kubernetes", summary.kubernetes.clone()),
        ("Workers", format!("{}, {}", summary.workers, summary.size)),
        ("API", cluster.api.clone()),
        ("Applications", cluster.apps.clone()),
        (
            "Operation",
            format!("{} ({})", operation.description, operation.started),
        ),
    ];
    facts.extend(
        upgrade_target(summary).map(|it| ("Upgrade", format!("to {it}, with `gatehouse upgrade`"))),
    );
    facts.extend(cluster.security_updates.as_ref().map(|it| {
        (
            "Patches",
            format!("{} UTC, next from {}", it.window, it.next),
        )
    }));
    facts.extend(cluster.checked.clone().map(|it| ("Checked", it)));
    facts.extend(
        summary
            .restorable_until
            .clone()
            .map(|it| ("Restorable until", it)),
    );
    facts.extend((!cluster.backups.is_empty()).then(|| ("Backups", cluster.backups.join(", "))));
    facts.extend(
        cluster
            .parameters
            .iter()
            .map(|(name, it)| ("Parameter", format!("{name}={it}"))),
    );
    facts.extend(summary.notices.iter().map(|it| ("Notice", it.clone())));
    let mut text = String::from_iter(
        facts
            .iter()
            .map(|(name, it)| format!("{name:18}{}\n", one_line(it))),
    );
    if !cluster.nodes.is_empty() {
        text += &format!("\n{}", applications::nodes(&cluster.nodes));
    }
    text.extend(cluster.applications.as_ref().map(applications::describe));
    if !cluster.domains.is_empty() {
        text += &format!("\n{}", domains::describe(&cluster.domains));
    }
    text
}
