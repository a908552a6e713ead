//! `cluster:` in `plans.yaml`: a part of `cluster.yaml`, checked by that file's own parser.

use serde_json::{Map, Value as Json, json};

use crate::cluster::ClusterSpec;
use crate::document::{Node, Value};
use crate::error::{InvalidValue, quoted};
use crate::reader::kinds::mapping;
use crate::reader::{Kind, Reader};

/// Fields of `cluster.yaml`. Relative paths in them are relative to the plans file.
pub type Template = Map<String, Json>;

/// The fields that the broker writes.
const GENERATED: [&str; 9] = [
    "name",
    "plan",
    "version",
    "masters",
    "workers",
    "bundle",
    "resize",
    "domains",
    "broker_login",
];
/// The fields that a change of plan must not change.
const SHARED_ONLY: [&str; 6] = [
    "dns", "routers", "brokers", "registry", "networks", "runtime",
];

/// Parses the settings of one ordered cluster, with placeholders for its name, version and hosts.
///
/// # Errors
/// The first invalid field.
pub fn parse_settings(settings: &Template) -> Result<ClusterSpec, InvalidValue> {
    let mut file = TemplateKind::Shared.rest();
    for (name, value) in settings {
        file[name] = value.clone();
    }
    crate::reader::read_json(&file)
}

/// Where a template stands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TemplateKind {
    Shared,
    OfPlan,
}

impl TemplateKind {
    /// What makes the template a whole file.
    fn rest(self) -> Json {
        // As long as a generated name, for the limit on the length of host names.
        let mut rest = json!({
            "name": "k000000000",
            "plan": "single",
            "version": "1.34.0",
            "masters": [{"name": "master-1", "address": "192.0.2.1"}],
        });
        if self == Self::OfPlan {
            rest["dns"] = json!({"zone": "example.org"});
            rest["routers"] = json!([{"name": "edge", "addresses": ["192.0.2.2"]}]);
            rest["registry"] =
                json!({"addresses": ["https://example.org"], "credentials": {"token": "token"}});
        }
        rest
    }

    fn refusal(self, field: &str) -> Option<InvalidValue> {
        let name = quoted(field);
        if GENERATED.contains(&field) {
            return Some(InvalidValue::new(format!("the broker sets {name}")).help("remove it"));
        }
        (self == Self::OfPlan && SHARED_ONLY.contains(&field)).then(|| {
            InvalidValue::new(format!("{name} must be the same in all plans"))
                .help("move it to the shared `cluster`")
        })
    }
}

impl Kind for TemplateKind {
    type Value = Template;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Template> {
        let Value::Mapping(entries) = &node.value else {
            reader.refuse_type(node, "a mapping");
            return None;
        };
        let mut whole = Node::from_json(&self.rest(), node.position);
        let Value::Mapping(fields) = &mut whole.value else {
            return None;
        };
        for entry in entries {
            match self.refusal(&entry.key) {
                Some(reason) => reader.refuse(entry.key_position, reason),
                None => fields.push(entry.clone()),
            }
        }
        if reader
            .read_generated(&mapping::<ClusterSpec>(), &whole)?
            .registry
            .is_none()
        {
            let reason = InvalidValue::new("missing field `registry`")
                .help("routers learn the routes of ordered clusters from the route registry");
            reader.refuse(node.position, reason);
        }
        let fields = entries
            .iter()
            .map(|it| (it.key.clone(), it.value.to_json()));
        Some(fields.collect())
    }

    fn schema(&self) -> Json {
        json!({"type": "object"})
    }
}
