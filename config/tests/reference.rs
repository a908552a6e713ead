//! `docs/reference/configuration.md` lists every field of every file, as the parser's declarations have it.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use serde_json::{Map, Value};

const INTRODUCTION: &str = "\
# Configuration

This reference lists every field of every configuration file. It is generated from the parsers. In a field's path, `[]` means each item of a list
and `NAME` a key that you choose. Relative paths are resolved against the directory of the file that contains them; `~` is the home directory.
Commented examples are in [config/examples](../../config/examples), and JSON Schemas for editors in [config/schemas](../../config/schemas).

A file is one YAML document of at most 1 MiB and 64 nesting levels, without tags or duplicate keys. Anchors, aliases and merge keys may copy at most
1 MiB.

A duration needs a unit, from `ms` to `w` and `y` (365 days): `90s`, `1h30m`, `1.5h` or `7 days`. Sizes use binary units: `20GiB`, `20Gi` or `1.5 GiB`.
The `check` commands and `--check` options warn about an amount that is far from its field's usual values, and open every path in the file as the
user who runs them.

These pages explain what each file is for:

| file | read by | explained in |
|---|---|---|
| `router.yaml`, `routes.d/*.yaml` | The router | [Run a router](../operator/standalone/router.md), [Public certificates](../operator/router/acme.md), [Traffic limits](../operator/router/traffic-limits.md), [TCP ports](../operator/router/tcp-ports.md) |
| `nodeguard.yaml`, `peers.d/*.yaml` | The node guard | [Run the node guard](../operator/standalone/nodeguard.md), [The node guard's rules](../design/nodeguard-rules.md) |
| `registrar.yaml` | The registrar | [Run a route registry](../operator/standalone/registry.md) |
| `cluster.yaml` | The provisioner | [Run a single cluster](../operator/standalone/cluster.md), [Add-ons](../operator/clusters/add-ons.md), [Encryption in transit](../operator/clusters/encryption.md), [Your own domains](../tenant/ingress.md#your-own-domains) |
| `broker.yaml`, `plans.yaml` | The broker | [Run a broker](../operator/standalone/broker.md), [Accounts, quotas and plans](../operator/broker/broker.md), [Logins](../operator/broker/logins.md), [The fleet page](../operator/monitoring.md#the-fleet-page) |
| `pool.yaml`, `openstack.yaml` | The broker's host provider | [Hosts for clusters](../operator/broker/host-providers.md), [Hosts from OpenStack](../operator/broker/openstack.md) |
| `platform.yaml` | The provisioner | [Manage the platform](../operator/platform.md), [Back up and recover](../operator/platform-recovery.md) |

In a host name such as api-NAME.ZONE, NAME is the cluster's `name` and ZONE is its `dns.zone`. In the sections on `broker.yaml` and `plans.yaml`, *a platform* is
a client of the [Open Service Broker API](../tenant/ordering.md), such as Cloud Foundry, and the *marketplace* is that client's list of services.
In the section on `openstack.yaml`, *that file* is the clouds.yaml that the field `clouds` names.
";

/// Where files of a kind usually stand.
fn place(kind: &str) -> &'static str {
    match kind {
        "broker" => "broker.yaml",
        "plans" => "plans.yaml",
        "platform" => "platform.yaml",
        "pool" => "pool.yaml",
        "openstack" => "openstack.yaml",
        "cluster" => "cluster.yaml",
        "nodeguard" => "nodeguard.yaml",
        "peers" => "peers.d/*.yaml",
        "registrar" => "registrar.yaml",
        "router" => "router.yaml",
        "routes" => "routes.d/*.yaml",
        _ => panic!("{kind} has no place"),
    }
}

/// The page so far, and where it has listed each set of fields.
struct Reference {
    page: String,
    file: &'static str,
    listed: HashMap<String, (&'static str, String)>,
}

fn reference() -> String {
    let mut reference = Reference {
        page: INTRODUCTION.to_owned(),
        file: "",
        listed: HashMap::new(),
    };
    for (kind, schema) in config::schema::all() {
        let about = schema["description"].as_str().unwrap_or_default();
        reference.file = place(kind);
        write!(
            reference.page,
            "\n## {}\n\n{about}\n\n| field | default | meaning |\n|---|---|---|\n",
            reference.file.replace('*', "\\*")
        )
        .unwrap();
        list(&schema, "", &mut reference);
    }
    reference.page
}

/// The fields of a mapping, those of the mappings in it included. A mapping that is already listed gets one row.
fn list(schema: &Value, above: &str, reference: &mut Reference) {
    let alternatives = schema["anyOf"].as_array().into_iter().flatten();
    for one in alternatives {
        list(one, above, reference);
    }
    if schema["items"].is_object() {
        return list(&schema["items"], &format!("{above}[]"), reference);
    }
    if schema["additionalProperties"].is_object() {
        return list(
            &schema["additionalProperties"],
            &format!("{above}.NAME"),
            reference,
        );
    }
    if schema["properties"]
        .as_object()
        .is_some_and(|it| it.len() > 1)
    {
        let key = format!("{}{}", schema["properties"], schema["required"]);
        if let Some((file, path)) = reference.listed.get(&key) {
            let file = if *file == reference.file {
                String::new()
            } else {
                format!(" in `{file}`")
            };
            return writeln!(
                reference.page,
                "| `{above}.*` |  | The fields of `{path}`{file}. |"
            )
            .unwrap();
        }
        reference
            .listed
            .insert(key, (reference.file, above.to_owned()));
    }
    let none = Map::new();
    let required = schema["required"].as_array();
    for (name, field) in schema["properties"].as_object().unwrap_or(&none) {
        let path = match above {
            "" => name.clone(),
            above => format!("{above}.{name}"),
        };
        let is_required = required.is_some_and(|it| it.iter().any(|it| it == name));
        let default = match field.get("default") {
            _ if is_required => "required".to_owned(),
            // What is in it has defaults of its own.
            Some(Value::Object(inner)) if inner.is_empty() => String::new(),
            Some(default) => format!("`{default}`"),
            None => String::new(),
        };
        let mut meaning = field["description"].as_str().unwrap_or_default().to_owned();
        if let Some(choices) = field["enum"].as_array() {
            let choices: Vec<String> = choices.iter().map(|it| format!("`{it}`")).collect();
            write!(meaning, " One of {}.", choices.join(", ")).unwrap();
        }
        let meaning = meaning.replace('|', "\\|").replace('*', "\\*");
        writeln!(reference.page, "| `{path}` | {default} | {meaning} |").unwrap();
        list(field, &path, reference);
    }
}

#[test]
fn the_manual_lists_every_field() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/configuration.md");
    let page = reference();
    if std::env::var_os("UPDATE_SCHEMAS").is_some_and(|value| value == "1") {
        fs::write(&file, &page).unwrap();
    }
    assert!(
        fs::read_to_string(&file).unwrap_or_default() == page,
        "{} is stale: run UPDATE_SCHEMAS=1 cargo test -p gatehouse-config --test reference",
        file.display()
    );
}
