//! A restore of the platform keeps what it replaces, and its snapshot until the stores have it.

use std::collections::BTreeMap;
use std::fs::{self, File};

use age::secrecy::ExposeSecret as _;
use agent::protocol::Answer;

use super::replay::{Recording, ended};
use super::step;
use crate::model::plan::Action;
use crate::model::plan::action::{PlatformBackup, PlatformChange};
use crate::platform::backup as archive;
use crate::platform::backup::{FORMAT, Header};
use crate::platform::model::Record;

#[test]
fn no_fault_overwrites_a_running_broker_or_discards_the_snapshot_early() {
    let directory = tempfile::tempdir().unwrap();
    let [file, identity] = ["backup", "key"].map(|name| directory.path().join(name));
    let key = age::pq::Identity::generate();
    fs::write(&identity, key.to_string().expose_secret()).unwrap();
    let header = Header {
        format: FORMAT,
        taken: String::new(),
        record: Record::default(),
        keys: BTreeMap::new(),
        bundles: BTreeMap::new(),
    };
    archive::write(
        File::create(&file).unwrap(),
        &[Box::new(key.to_public())],
        &header,
        &mut &b"tar"[..],
    )
    .unwrap();
    let changes = [
        PlatformChange::Unpack(PlatformBackup::File { file, identity }),
        PlatformChange::RestoreRegistry,
        PlatformChange::RestoreBroker {
            is_shared: true,
            has_pool: true,
        },
        PlatformChange::AcceptStore,
    ];
    let steps = changes.map(|change| step("m1", Action::Platform(change)));
    let hosts = Recording::of(&[], 1).scripted(|call, _| {
        Some(
            if call.contains("Aside") || call.contains("PrepareRestore") {
                Answer::Text(String::new())
            } else {
                ended(0, "")
            },
        )
    });
    for run in hosts.with_each_fault(|site| steps.iter().try_for_each(|step| step(site))) {
        run.assert_order(&[
            "Stop gatehouse-broker",
            "unpack",
            "registry copy",
            "SetBrokerStoreAside",
            "del --prefix",
            "migrate",
            "store restore",
            "store accept --yes",
            "m1: rm -rf",
        ]);
    }
}
