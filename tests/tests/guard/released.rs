//! The policies and the NetworkPolicy snapshot that the releases stored (`tests/released`).

use harness::folder::Folder;
use harness::released;
use nodeguard::network_policy::Snapshot;
use nodeguard::state::Store;
use serde_json::json;

#[test]
fn policies_of_every_format_are_read_whole() {
    for (commit, name, format) in [
        ("370a32f", "guard/policy.json", 1),
        ("9c1b885", "guard/audit.json", 2),
        ("9c1b885", "guard/enforce.json", 2),
        ("9c1b885", "guard/tunnel.json", 2),
        ("9c1b885", "guard/unconfirmed.json", 2),
        ("23652c31", "guard/format-2.json", 2),
        ("23652c31", "guard/format-3.json", 3),
    ] {
        let stored = released::json(commit, name).unwrap();
        assert_eq!(stored["format"], format);
        let state = Folder::new("released").unwrap();
        std::fs::copy(
            released::file(commit, name),
            state.path().join("policy.json"),
        )
        .unwrap();
        let policy = Store::new(state.path()).load().unwrap().unwrap();
        released::assert_kept(
            &format!("{commit}/{name}"),
            &stored["policy"],
            &json!(policy),
        );
    }
}

#[test]
fn the_network_policy_snapshot_is_read_whole() {
    let stored = released::json("9c1b885", "guard/snapshot.json").unwrap();
    let snapshot: Snapshot = released::read_whole("snapshot", &stored);
    assert_eq!(json!(snapshot)["pods"]["shop/db"]["metadata"]["name"], "db");
}
