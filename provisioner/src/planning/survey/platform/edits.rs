//! Which fields of `platform.yaml` differ from the file that was applied last, and whose changes they would undo. Pure.

use std::collections::BTreeSet;

use agent::sha256;
use config::cluster::Host;
use config::platform::FILES;
use serde_json::{Value, json};

use crate::model::render::platform::{Edit, Fields, Record, Source};

/// How many edits the record keeps.
const MAX_EDITS: usize = 50;

/// A field that is added, changed or removed.
pub(crate) struct Difference<'a> {
    pub path: &'a str,
    pub old: Option<&'a str>,
    pub new: Option<&'a str>,
}

/// What the hosts get from the file. The operator's own SSH settings and paths differ between machines, and are left out.
pub(crate) fn fields(source: &Source) -> Fields {
    let (spec, mut fields) = (&source.spec, Fields::new());
    let mut catalog = spec.catalog.fields.clone();
    let releases = spec.catalog.value.releases.iter().zip(&source.bundles);
    let release = |(it, bundle): (&config::broker::Release, &String)| json!({"name": it.version, "kubernetes": it.kubernetes, "bundle": bundle.rsplit('/').next()});
    catalog["releases"] = releases.map(release).collect();
    let hosts = |hosts: &[Host]| {
        Vec::from_iter(
            hosts
                .iter()
                .map(|it| json!({"name": it.name, "address": it.address})),
        )
    };
    let accounts = spec.accounts.iter().map(
        |it| json!({"name": it.name, "tenant": it.tenant, "locked": it.locked.then_some(true)}),
    );
    let firewall = &spec.edge.firewall;
    let file = json!({
        "edge": hosts(&spec.routers),
        "internal": (spec.edge.masters != spec.routers).then(|| hosts(&spec.edge.masters)),
        "backups": spec.backups.as_ref().map(|it| &it.fields),
        "bundle": source.own_bundle.rsplit('/').next().filter(|_| source.bundles.last() != Some(&source.own_bundle)),
        "accounts": Vec::from_iter(accounts),
        "catalog": catalog,
        "broker": spec.broker.fields,
        "router": spec.router.fields,
        "acme": spec.acme.as_ref().map(|it| &it.fields),
        "pool": spec.pool.as_ref().map(|it| &it.fields),
        "provider": spec.provider.as_ref().map(|it| &it.fields),
        "firewall": {"ssh_from": firewall.ssh_from, "expose": (!firewall.expose.is_empty()).then_some(&firewall.expose)},
        "registry_from": spec.registry_from,
    });
    flatten("", &file, &mut fields);
    for (path, text) in &source.files {
        let name = path.trim_start_matches(FILES).trim_start_matches('/');
        fields.insert(format!("files[{name}]"), digest(text));
    }
    fields
}

fn flatten(path: &str, value: &Value, fields: &mut Fields) {
    match value {
        Value::Null => {}
        // Its arguments may hold a secret.
        _ if path.ends_with(".command") => {
            drop(fields.insert(path.to_owned(), digest(&value.to_string())))
        }
        Value::Object(entries) => {
            for (name, value) in entries {
                flatten(
                    format!("{path}.{name}").trim_start_matches('.'),
                    value,
                    fields,
                );
            }
        }
        Value::Array(items)
            if !items.is_empty() && items.iter().all(|it| it["name"].is_string()) =>
        {
            for item in items {
                let name = item["name"].as_str().unwrap_or_default();
                flatten(&format!("{path}[{name}]"), item, fields);
            }
        }
        Value::String(text) => drop(fields.insert(path.to_owned(), text.clone())),
        _ => drop(fields.insert(path.to_owned(), value.to_string())),
    }
}

fn digest(text: &str) -> String {
    format!("sha256:{:.12}", sha256::of(text))
}

/// None if the record has no fields to compare with.
pub(crate) fn differences<'a>(record: &'a Record, fields: &'a Fields) -> Vec<Difference<'a>> {
    if record.fields.is_empty() {
        return Vec::new();
    }
    let paths = BTreeSet::from_iter(record.fields.keys().chain(fields.keys()));
    let all = paths.into_iter().map(|path| Difference {
        path,
        old: record.fields.get(path).map(String::as_str),
        new: fields.get(path).map(String::as_str),
    });
    all.filter(|it| it.old != it.new).collect()
}

/// The edit by somebody else that a difference takes back. An outdated checkout takes back all that it lacks.
pub(crate) fn undone<'a>(
    record: &'a Record,
    difference: &Difference<'_>,
    author: &str,
) -> Option<&'a Edit> {
    let of_field = record
        .edits
        .iter()
        .rev()
        .filter(|it| it.before.contains_key(difference.path));
    // Whoever has changed the field since then knew of the earlier edits.
    let mut unseen = of_field.take_while(|it| it.author != author);
    unseen.find(|it| it.before[difference.path].as_deref() == difference.new)
}

/// Notes that a file is applied.
pub(crate) fn record(record: &mut Record, fields: Fields, author: &str, time: &str) {
    let before = differences(record, &fields).into_iter();
    let edit = Edit {
        before: before
            .map(|it| (it.path.to_owned(), it.old.map(str::to_owned)))
            .collect(),
        author: author.to_owned(),
        time: time.to_owned(),
    };
    if !edit.before.is_empty() {
        record.edits.push(edit);
        record
            .edits
            .drain(..record.edits.len().saturating_sub(MAX_EDITS));
    }
    record.fields = fields;
}
