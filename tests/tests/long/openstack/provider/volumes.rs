//! Servers that boot from volumes.

use harness::servers::openstack::{Api, Fault, OpenStack, Provider, Sdk};
use serde_json::{Value, json};

use super::faults::{Undo, pause, put};
use super::findings::assert_finds;
use super::{
    NO_CAPACITY, acquire, act, assert_alone_and_release, assert_fails, counts, direct, first, id,
    release, request, resize_request, server, until,
};

fn diskless(mut provider: Provider) -> Provider {
    provider.settings["flavors"] = json!({"small": "diskless"});
    provider
}

/// The key's only volume.
#[track_caller]
fn volume(cloud: &OpenStack, key: &str) -> Value {
    let [volume] = cloud.volumes(key).unwrap().try_into().unwrap();
    volume
}

pub(super) fn a_flavor_without_a_disk_gets_a_boot_volume(cloud: &OpenStack) {
    let (key, mut provider) = ("boot-worker-1", diskless(direct(cloud)));
    assert_finds(&provider, &[], &[]);
    provider.settings["boot_volume_size"] = json!("60GiB");
    for (sdk, zone, volume_zone) in [(Sdk::Debian12, "a", "a"), (Sdk::Debian13, "b", "nova")] {
        provider.sdk = sdk;
        let host = acquire(&provider, key, &[zone]);
        let before = volume(cloud, key);
        assert_eq!(before["attachments"][0]["server_id"], host["id"]);
        assert_eq!(before["size"], 60);
        assert_eq!(before["availability_zone"], volume_zone);
        for (size, flavor) in [("medium", "m.medium"), ("small", "diskless")] {
            let resize = resize_request(key, &host, size);
            provider.succeed("resize", &resize).unwrap();
            assert_eq!(server(cloud, id(&host))["flavor"]["original_name"], flavor);
        }
        assert_eq!(acquire(&provider, key, &[]), host);
        assert_eq!(volume(cloud, key)["id"], before["id"]);
        assert_alone_and_release(cloud, key, &host);
    }
}

pub(super) fn a_volume_that_cannot_be_created_leaves_nothing(cloud: &OpenStack) {
    let (key, mut provider) = ("nodisk-worker-1", diskless(direct(cloud)));
    let order = request(key, &[]);
    let fails = |provider: &Provider, status, text| {
        assert_fails(provider, "acquire", &order, status, text);
        assert_eq!(counts(cloud, key), (0, 0));
        assert_eq!(cloud.volumes(key).unwrap(), [Value::Null; 0]);
    };
    provider.settings["volume_type"] = json!("fast");
    assert_finds(&provider, &["the volume type fast does not exist"], &[]);
    fails(&provider, 1, "fast could not be found");
    let fields = json!({"name": "fast", "extra_specs": {"volume_backend_name": "none"}});
    let body = json!({"volume_type": fields});
    let created = cloud.admin.send("POST", Api::Cinder, "/types", body);
    created.unwrap();
    fails(&provider, 1, "Cinder has failed to create");

    let set = |api, name: &str, limit: i64| {
        let path = format!("/os-quota-sets/{}", cloud.member.project);
        put(cloud, api, &path, json!({"quota_set": {name: limit}}));
    };
    set(Api::Cinder, "gigabytes_fast", 39);
    let report = provider.succeed("check", &Value::Null).unwrap().to_string();
    assert!(
        report.contains("39 GB of volumes of the type fast"),
        "{report}"
    );
    fails(&provider, NO_CAPACITY, "no room for the boot volume");

    let provider = diskless(direct(cloud));
    let _undo = Undo(|| set(Api::Nova, "metadata_items", 128));
    set(Api::Nova, "metadata_items", 1);
    fails(&provider, 1, "metadata");
}

pub(super) fn a_lost_response_leaks_no_volume(cloud: &OpenStack) {
    let key = "leak-worker-1";
    for (collection, fault) in [
        ("volumes", Fault::LoseResponse),
        ("servers", Fault::LoseRequest),
    ] {
        let provider = cloud.provider(first(1, fault, move |it| it.creates(collection)));
        let host = acquire(&diskless(provider.unwrap()), key, &[]);
        assert_eq!(volume(cloud, key)["status"], "in-use");
        assert_alone_and_release(cloud, key, &host);
    }
}

/// Nova has reserved the volume by then.
pub(super) fn the_volume_of_an_unscheduled_server_is_released(cloud: &OpenStack) {
    let (key, provider) = ("unborn-worker-1", diskless(direct(cloud)));
    let _paused = pause(cloud, "scheduler");
    let call = provider.start("acquire", &request(key, &[]));
    until("a build request", || counts(cloud, key) == (1, 1));
    call.unwrap().kill();
    assert_eq!(volume(cloud, key)["status"], "reserved");
    release(cloud, key);
}

/// A snapshot keeps Nova from deleting it.
pub(super) fn a_volume_that_outlives_its_server_is_reported(cloud: &OpenStack) {
    let (key, provider) = ("kept-worker-1", diskless(direct(cloud)));
    let host = acquire(&provider, key, &[]);
    let fields = json!({"volume_id": volume(cloud, key)["id"], "force": true});
    let snapshot = cloud.member.create(Api::Cinder, "snapshot", fields);
    let path = format!("/snapshots/{}", snapshot.unwrap());
    until("the snapshot", || {
        cloud.member.get(Api::Cinder, &path).unwrap()["snapshot"]["status"] == "available"
    });
    act(cloud, &host, json!({"forceDelete": null}));
    until("the server to go", || counts(cloud, key) == (0, 1));
    let listing = provider.succeed("list", &request(key, &[])).unwrap();
    assert_eq!(listing["lost"], json!([]));
    let age = "mariadb -e 'UPDATE cinder.volumes SET created_at = created_at - INTERVAL 1 HOUR'";
    cloud.run(age).unwrap();
    assert_finds(&provider, &[], &["no server uses the boot volume"]);
    assert_fails(
        &provider,
        "release",
        &request(key, &[]),
        1,
        "delete its snapshots",
    );

    let listing = provider.succeed("list", &request(key, &[])).unwrap();
    assert_eq!(listing["hosts"][0]["key"], key);
    cloud
        .member
        .send("DELETE", Api::Cinder, &path, Value::Null)
        .unwrap();
    until("the snapshot to go", || {
        cloud.member.get(Api::Cinder, &path).is_err()
    });
    release(cloud, key);
}
