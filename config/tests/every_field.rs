//! Rules that hold for every duration, size, path and address. The fields come from the schemas, so a new one is included.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use config::broker::{BrokerConfig, PlansFile};
use config::cluster::ClusterSpec;
use config::guard::{GuardConfig, PeerFile};
use config::net::{DAY, SECOND, kinds, parse_duration};
use config::platform::PlatformSpec;
use config::pool::PoolFile;
use config::reader::{self, Kind as _, Mapping, Notes};
use config::registrar::RegistrarConfig;
use config::route::RouteFile;
use config::router::RouterConfig;
use serde_json::Value;

#[derive(Clone)]
struct Field {
    read: fn(&str, &str) -> Outcome,
    /// As errors name it.
    name: String,
    /// A file that has only this field, with `@` for its value.
    template: String,
    schema: Value,
}

/// What the parser reports about one field.
#[derive(Debug)]
struct Outcome {
    error: String,
    notes: Notes,
}

impl Field {
    fn set(&self, yaml: &str) -> Outcome {
        (self.read)(&self.template.replace('@', yaml), &self.name)
    }

    fn accepts_silently(&self, yaml: &str) -> bool {
        let outcome = self.set(yaml);
        outcome.error.is_empty() && outcome.notes.warnings.is_empty()
    }

    fn collect(self, all: &mut Vec<Self>) {
        let mut descend = |name: &str, wrapper: &str, schema: &Value| {
            if schema.is_object() {
                let child = Self {
                    read: self.read,
                    name: format!("{}{name}", self.name)
                        .trim_start_matches('.')
                        .to_owned(),
                    template: self.template.replace('@', wrapper),
                    schema: schema.clone(),
                };
                child.collect(all);
            }
        };
        descend("[0]", "[@]", &self.schema["items"]);
        descend(".a", "{a: @}", &self.schema["additionalProperties"]);
        for alternative in self.schema["anyOf"].as_array().into_iter().flatten() {
            descend("", "@", alternative);
        }
        for (name, schema) in self.schema["properties"].as_object().into_iter().flatten() {
            descend(&format!(".{name}"), &format!("{{{name}: @}}"), schema);
        }
        all.push(self);
    }
}

fn read<T: Mapping>(text: &str, field: &str) -> Outcome {
    let file = Path::new("/etc/file.yaml");
    let errors = reader::read::<T>(text, file).err();
    let errors = errors.iter().flat_map(|it| it.errors());
    Outcome {
        error: errors
            .filter(|it| it.field == field)
            .map(ToString::to_string)
            .collect(),
        notes: reader::notes::<T>(text, file),
    }
}

fn fields(is_wanted: impl Fn(&Value) -> bool) -> Vec<Field> {
    let mut all = Vec::new();
    for (kind, schema) in config::schema::all() {
        let read = match kind {
            "router" => read::<RouterConfig>,
            "routes" => read::<RouteFile>,
            "nodeguard" => read::<GuardConfig>,
            "peers" => read::<PeerFile>,
            "registrar" => read::<RegistrarConfig>,
            "cluster" => read::<ClusterSpec>,
            "broker" => read::<BrokerConfig>,
            "plans" => read::<PlansFile>,
            "pool" => read::<PoolFile>,
            "openstack" => read::<config::openstack::OpenStackFile>,
            "platform" => read::<PlatformSpec>,
            _ => panic!("no parser for {kind}"),
        };
        let (name, template) = (String::new(), "@".to_owned());
        Field {
            read,
            name,
            template,
            schema,
        }
        .collect(&mut all);
    }
    all.retain(|it| is_wanted(&it.schema));
    assert!(all.len() >= 4);
    all
}

#[test]
fn errors_suggest_only_amounts_that_get_no_warning() {
    for field in fields(|it| it["title"] == "Duration" || it["title"] == "Size") {
        for typed in ["7", "\"24\"", "1.5", "3600", "-1", "soon", "1M 1s"] {
            let error = field.set(typed).error;
            let (_, advice) = error
                .split_once("; write ")
                .unwrap_or_else(|| panic!("{}: {error}", field.name));
            assert!(advice.contains('`'), "{error}");
            for value in advice.split('`').skip(1).step_by(2) {
                let outcome = field.set(value);
                assert!(outcome.notes.warnings.is_empty(), "{error}");
                // It may still conflict with another field.
                assert!(
                    !outcome.error.contains("must be from") && !outcome.error.contains("is not a"),
                    "{outcome:?}"
                );
            }
        }
    }
}

#[test]
fn a_default_is_usual_and_a_wrong_unit_is_not() {
    for field in fields(|it| it["title"] == "Duration" && it["default"].is_string()) {
        let default = field.schema["default"].as_str().unwrap();
        let seconds = parse_duration(default, SECOND..=DAY).unwrap().as_secs_f64();
        assert!(
            field.accepts_silently(&format!("{seconds} seconds")),
            "{}",
            field.name
        );
        for absurd in [seconds / 5000.0, seconds * 5000.0] {
            let is_reported = seconds < 1.0 || !field.accepts_silently(&format!("{absurd:.3}s"));
            assert!(
                is_reported,
                "{} accepts {absurd}s: use `usually`",
                field.name
            );
        }
    }
    for field in fields(|it| it["title"] == "Size") {
        for absurd in ["20B", "1000TiB"] {
            assert!(!field.accepts_silently(absurd), "{}: {absurd}", field.name);
        }
    }
}

#[test]
fn every_path_is_recorded_for_the_check_commands() {
    let is_described_as_path = |schema: &Value| {
        let about = schema["description"].as_str().unwrap_or_default();
        ["File ", "PEM file", "Directory ", "CA bundle"]
            .iter()
            .any(|it| about.starts_with(it))
    };
    for field in fields(|it| it["title"] == "Path" || is_described_as_path(it)) {
        let about = field.schema["description"].as_str().unwrap_or_default();
        // The operator's machine cannot open a path of the platform's hosts.
        if about.contains("mounted on every host") {
            continue;
        }
        let paths = field.set("typo").notes.paths;
        let paths: Vec<_> = paths.iter().map(|it| (&it.field, &*it.value.1)).collect();
        assert_eq!(paths, [(&field.name, Path::new("/etc/typo"))]);
    }
}

#[test]
fn the_paths_of_a_plan_are_only_those_in_the_file() {
    let paths = read::<PlansFile>("plans: [{cluster: {ssh: {key: id}}}]", "")
        .notes
        .paths;
    assert!(
        paths
            .iter()
            .map(|it| &it.field)
            .eq(["plans[0].cluster.ssh.key"]),
        "{paths:?}"
    );
}

#[test]
fn every_address_names_what_was_written_instead() {
    let kinds = [
        kinds::ip_address().schema(),
        kinds::ip_range().schema(),
        kinds::socket_address().schema(),
    ];
    for field in fields(|it| kinds.iter().any(|kind| kind["pattern"] == it["pattern"])) {
        for (typed, cause) in [
            ("https://10.0.0.1:443", "scheme"),
            ("admin@10.0.0.1", "without a user"),
            ("10.0.0.1/24", "single address"),
            ("10.0.0.1-10.0.0.9", "CIDR"),
            ("10.0.0.1, 10.0.0.2", "one address"),
            ("010.0.0.1", "leading zeros"),
        ] {
            let error = field.set(&format!("{typed:?}")).error;
            assert!(error.contains(cause), "{}: {typed}: {error}", field.name);
        }
    }
}
