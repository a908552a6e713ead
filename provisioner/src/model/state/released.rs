//! The state files that the releases left on hosts (`tests/released`) are read whole.

use agent::identity::Identity;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::records::Records;
use crate::model::stack::mutual_tls::{MutualTls, Stage};

/// Reads a file as today's type, and checks that writing it again would keep every field.
pub(crate) fn read<T: DeserializeOwned + Serialize>(name: &str) -> T {
    let file = format!("{}/../tests/released/{name}", env!("CARGO_MANIFEST_DIR"));
    let bytes = std::fs::read(file).unwrap();
    let stored: Value = serde_json::from_slice(&bytes).unwrap();
    let value: T = serde_json::from_slice(&bytes).unwrap();
    let rewritten = json!(value);
    for (field, stored) in stored.as_object().unwrap() {
        assert_eq!(&rewritten[field], stored, "{name}: {field}");
    }
    value
}

#[test]
fn the_state_of_a_master_is_read() {
    for commit in ["370a32f", "9c1b885"] {
        let records: Records = read(&format!("{commit}/hosts/m1/hosts.json"));
        assert_eq!(
            Vec::from_iter(records.hosts.iter().map(|host| &host.name)),
            ["m1", "w1"]
        );
    }
    assert_eq!(
        read::<Identity>("9c1b885/hosts/m1/cluster.json").name,
        "acme-7"
    );
    assert_eq!(
        read::<MutualTls>("9c1b885/hosts/m1/mutual-tls.json").stage,
        Stage::Enforced
    );
}

#[test]
fn the_state_of_a_platform_is_read() {
    for (host, host_count, only_broker) in [
        ("9c1b885/hosts/edge-1", 2, Some("edge-1")),
        ("23652c31/hosts/edge-2", 3, None),
    ] {
        let record: crate::platform::model::Record = read(&format!("{host}/platform.json"));
        assert_eq!(record.broker.as_deref(), only_broker);
        assert_eq!(record.has_shared_broker, only_broker.is_none());
        assert!(record.passwords.contains_key("admin"));
        assert_eq!(
            read::<Identity>(&format!("{host}/cluster.json")).zone,
            record.zone
        );
        assert_eq!(
            read::<Records>(&format!("{host}/hosts.json")).hosts.len(),
            host_count
        );
    }
}

#[test]
fn the_state_of_a_platform_after_a_rotation_is_read() {
    let record: crate::platform::model::Record = read("073c4ee1/hosts/edge-1/platform.json");
    assert_eq!(record.secrets_serial, 1_799_415_380);
}
