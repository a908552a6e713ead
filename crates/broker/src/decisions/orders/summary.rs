//! What an update asks for, in words for the cluster's history. Pure.

use std::collections::BTreeSet;

use config::broker::{PlansFile, Release};
use serde_json::{Value, json};

use crate::model::bounds::cut;
use crate::model::record::{Shape, VolumeRequest};

pub(super) fn of_volumes(request: &VolumeRequest) -> String {
    cut(&match request {
        VolumeRequest::BackUp => "Back up the volumes".to_owned(),
        VolumeRequest::BackUpAs(name) => format!("Back up the volumes as {name}"),
        VolumeRequest::DeletePoint(name) => format!("Delete the restore point {name}"),
        VolumeRequest::Convert(claim) => format!("Convert the volume of {claim}"),
        VolumeRequest::Restore {
            claims,
            time,
            point,
            ..
        } => {
            let claims = claims.iter().map(|it| match &it.new_name {
                Some(name) => format!("{} as {name}", it.claim),
                None => it.claim.clone(),
            });
            let source = point
                .as_deref()
                .or(time.as_deref())
                .unwrap_or("the newest restore point");
            format!(
                "Restore {} from {source}",
                Vec::from_iter(claims).join(", ")
            )
        }
    })
}

/// `None` if the update changes nothing.
pub(super) fn of_update(
    old: &Shape,
    new: &Shape,
    upgrade: Option<&Release>,
    accepted_losses: &[String],
    plans: &PlansFile,
) -> Option<String> {
    let mut parts =
        Vec::from_iter(upgrade.map(|it| format!("upgrade to Kubernetes {}", it.kubernetes)));
    if old.plan_id != new.plan_id {
        let name = plans.plan(&new.plan_id).map_or(&new.plan_id, |it| &it.name);
        parts.push(format!("move to the plan {name}"));
    }
    if old.workers != new.workers {
        parts.push(format!(
            "scale from {} to {} workers",
            old.workers, new.workers
        ));
    }
    if old.size != new.size {
        parts.push(format!("resize from {} to {}", old.size, new.size));
    }
    let before = json!(old.parameters);
    for (name, value) in json!(new.parameters).as_object().into_iter().flatten() {
        if before[name] != *value && name != "workers" && name != "size" {
            parts.extend(of_parameter(name, &before[name], value));
        }
    }
    if !accepted_losses.is_empty() {
        parts.push(format!("accept the loss of {}", accepted_losses.join(", ")));
    }
    let mut text = cut(&parts.join("; "));
    text.get_mut(..1)?.make_ascii_uppercase();
    Some(text)
}

fn of_parameter(name: &str, old: &Value, new: &Value) -> Vec<String> {
    match new {
        Value::Array(_) => {
            let [old, new] = [old, new].map(|list| {
                BTreeSet::from_iter(
                    list.as_array()
                        .into_iter()
                        .flatten()
                        .filter_map(Value::as_str),
                )
            });
            let changes = [
                ("add", new.difference(&old), "to"),
                ("remove", old.difference(&new), "from"),
            ];
            let describe = |(verb, items, preposition)| {
                let items: Vec<&str> = Iterator::copied(items).collect();
                (!items.is_empty())
                    .then(|| format!("{verb} {} {preposition} {name}", items.join(", ")))
            };
            changes.into_iter().filter_map(describe).collect()
        }
        Value::Object(fields) if fields.is_empty() => vec![format!("remove {name}")],
        Value::Object(_) => vec![format!("change {name}")],
        Value::String(text) => vec![format!("set {name} to {text}")],
        other => vec![format!("set {name} to {other}")],
    }
}
