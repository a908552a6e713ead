//! Which fields of `platform.yaml` differ from the file that was applied last, and whose changes they would undo. Pure.

use std::collections::BTreeSet;

use agent::sha256;
use config::cluster::Host;
use config::platform::FILES;
use serde_json::{Value, json};

use crate::platform::model::{Edit, Fields, Record, Source};

/// How many edits the record keeps.
const MAX_EDITS: usize = 50;

/// A field that is added, changed or removed.
pub(crate) struct Difference<'a> {
    pub path: &'a str,
    pub old: Option<&'a str>,
    pub new: Option<&'a str>,
}

/// Every field of the file, including any that this function does not name.
///
/// It starts from the document as it is written, and replaces only the values that differ between operators' machines or that
/// can be spelled in several ways. The operator's own SSH settings are left out, and so is `zone`, which cannot change.
pub(crate) fn fields(source: &Source) -> Fields {
    let spec = &source.spec;
    let written = &spec.document;
    let mut catalog = spec.catalog.fields.clone();
    let releases = spec.catalog.value.releases.iter().zip(&source.bundles);
    let releases = releases.map(|(release, bundle)| {
        let bundle = bundle.rsplit('/').next();
        json!({"name": release.version, "version": null, "kubernetes": release.kubernetes, "bundle": bundle})
    });
    catalog["releases"] = overlay_each(&catalog["releases"], releases);
    let hosts = |name: &str, hosts: &[Host]| {
        let hosts = hosts
            .iter()
            .map(|host| json!({"name": host.name, "address": host.address, "ssh": null}));
        overlay_each(&written[name], hosts)
    };
    let accounts = spec.accounts.iter().map(|account| {
        json!({"name": account.name, "tenant": account.tenant, "locked": account.locked.then_some(true)})
    });
    let firewall = &spec.edge.firewall;
    let exposed = (!firewall.expose.is_empty()).then_some(&firewall.expose);
    let is_default_bundle = source.bundles.last() == Some(&source.own_bundle);
    // The list can be long, and its files have other paths on other operators' machines.
    let deny_list = &source.deny_list;
    let deny = json!({
        "ranges": (!deny_list.is_empty()).then(|| format!("{} ({})", deny_list.ranges().len(), digest(&deny_list.to_string()))),
        "files": null,
    });
    let normalized = json!({
        "zone": null,
        "ssh": null,
        "edge": hosts("edge", &spec.routers),
        "internal": (spec.edge.masters != spec.routers).then(|| hosts("internal", &spec.edge.masters)),
        "backups": spec.backups.as_ref().map(|it| &it.fields),
        "bundle": source.own_bundle.rsplit('/').next().filter(|_| !is_default_bundle),
        "accounts": overlay_each(&written["accounts"], accounts),
        "catalog": catalog,
        "broker": spec.broker.fields,
        "router": spec.router.fields,
        "acme": spec.acme.as_ref().map(|it| &it.fields),
        "pool": spec.pool.as_ref().map(|it| &it.fields),
        "openstack": spec.openstack.as_ref().map(|it| &it.fields),
        "provider": spec.provider.as_ref().map(|it| &it.fields),
        "firewall": overlay(&written["firewall"], json!({"ssh_from": firewall.ssh_from, "expose": exposed})),
        "registry_from": spec.registry_from,
        "deny": overlay(&written["deny"], deny),
    });
    let mut fields = Fields::new();
    flatten("", &overlay(written, normalized), &mut fields);
    for (path, text) in &source.files {
        let name = path.trim_start_matches(FILES).trim_start_matches('/');
        fields.insert(format!("files[{name}]"), digest(text));
    }
    fields
}

/// The fields of a mapping as it is written, with those of `normalized` in their place.
fn overlay(written: &Value, normalized: Value) -> Value {
    let mut fields = written.as_object().cloned().unwrap_or_default();
    if let Value::Object(normalized) = normalized {
        fields.extend(normalized);
    }
    fields.into()
}

fn overlay_each(written: &Value, normalized: impl Iterator<Item = Value>) -> Value {
    let items = normalized.enumerate();
    items
        .map(|(index, item)| overlay(&written[index], item))
        .collect()
}

fn flatten(path: &str, value: &Value, fields: &mut Fields) {
    match value {
        Value::Null => {}
        // Its arguments may hold a secret.
        _ if path.ends_with(".command") => {
            drop(fields.insert(path.to_owned(), digest(&value.to_string())))
        }
        // Below the sections, an empty mapping may switch a feature on.
        Value::Object(entries) if !entries.is_empty() || !path.contains('.') => {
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

/// Whether a field may decide who logs in to a broker, or with which role.
pub(crate) fn concerns_access(path: &str) -> bool {
    ["accounts", "broker.", "files[broker/"]
        .iter()
        .any(|section| path.starts_with(section))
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::tests::source_of;
    use super::*;

    const EXAMPLE: &str = include_str!("../../../../config/examples/platform.yaml");

    fn changed_fields(before: &Source, after: &Source) -> Vec<String> {
        let record = Record {
            fields: fields(before),
            ..Record::default()
        };
        let fields = fields(after);
        let differences = differences(&record, &fields);
        differences.iter().map(|it| it.path.to_owned()).collect()
    }

    #[test]
    fn a_field_is_compared_although_no_code_names_it() {
        let text = format!("{EXAMPLE}firewall: {{mode: audit}}\naccounts: [{{name: admin}}]\n");
        for (pointer, path) in [
            ("", "later"),
            ("/edge/0", "edge[edge-1].later"),
            ("/accounts/0", "accounts[admin].later"),
            ("/firewall", "firewall.later"),
        ] {
            let mut source = source_of(&text);
            let document = &mut Arc::get_mut(&mut source).unwrap().spec.document;
            document.pointer_mut(pointer).unwrap()["later"] = json!(["a"]);
            assert_eq!(changed_fields(&source_of(&text), &source), [path]);
        }
    }

    #[test]
    fn access_and_firewall_settings_are_listed_and_the_operators_ssh_settings_are_not() {
        let with = |more: &str| {
            source_of(&format!(
                "{EXAMPLE}broker: {{oidc: {{issuer: 'https://id.example.org', client_id: a}}}}\n{more}\n"
            ))
        };
        for (more, expected) in [
            (
                "accounts: [{name: admin, admins: [staff]}]",
                &["accounts[admin].admins"][..],
            ),
            (
                "accounts: [{name: admin, viewers: [staff], locked: false}]",
                &["accounts[admin].viewers"],
            ),
            (
                "firewall: {mode: audit, internal_devices: [br0]}",
                &["firewall.internal_devices", "firewall.mode"],
            ),
            ("maintenance: {command: [secret]}", &["maintenance.command"]),
            ("deny: {ranges: [192.0.2.0/24]}", &["deny.ranges"]),
            ("deny: {ranges: []}", &[]),
            ("firewall: {}", &[]),
        ] {
            assert_eq!(changed_fields(&with(""), &with(more)), expected, "{more}");
        }
        let own_login = EXAMPLE.replace(
            "address: 10.0.0.11}",
            "address: 10.0.0.11, ssh: {user: me}}",
        );
        assert_ne!(own_login, EXAMPLE);
        assert!(changed_fields(&source_of(EXAMPLE), &source_of(&own_login)).is_empty());
    }
}
