//! The hypervisors of a cluster's masters. The zone `a` has two.

use harness::servers::openstack::{Api, OpenStack, Provider};
use serde_json::{Value, json};

use super::faults::{Undo, put};
use super::findings::assert_finds;
use super::{direct, id, release, request, server};

/// Acquires them at once, and returns their hypervisors.
fn acquire_masters(cloud: &OpenStack, provider: &Provider, keys: &[&str]) -> Vec<Value> {
    let start = |key: &&str| {
        let mut order = request(key, &[]);
        (order["role"], order["masters"]) = (json!("master"), json!(3));
        provider.start("acquire", &order).unwrap()
    };
    let calls = Vec::from_iter(keys.iter().map(start));
    let hosts = calls.into_iter().map(|it| it.succeed().unwrap());
    hosts
        .map(|it| server(cloud, id(&it))["hostId"].take())
        .collect()
}

fn group_count(cloud: &OpenStack) -> usize {
    let listed = cloud.member.get(Api::Nova, "/os-server-groups").unwrap();
    listed["server_groups"].as_array().unwrap().len()
}

pub(super) fn masters_get_different_hypervisors_or_are_reported(cloud: &OpenStack) {
    let keys = ["apart-master-1", "apart-master-2", "apart-master-3"];
    let mut provider = direct(cloud);
    provider.settings["zones"] = json!(["a"]);
    let hypervisors = acquire_masters(cloud, &provider, &keys[..2]);
    assert_ne!(hypervisors[0], hypervisors[1]);
    assert_finds(&provider, &[], &[]);
    acquire_masters(cloud, &provider, &keys[2..]);
    assert_finds(&provider, &[], &["apart-master-3 share a hypervisor"]);
    for key in keys {
        assert_eq!(group_count(cloud), 1);
        release(cloud, key);
    }
    assert_eq!(group_count(cloud), 0);
}

pub(super) fn masters_are_created_without_a_server_group_if_the_quota_has_none(cloud: &OpenStack) {
    let set = |limit: u8| {
        let path = format!("/os-quota-sets/{}", cloud.member.project);
        let body = json!({"quota_set": {"server_groups": limit}});
        put(cloud, Api::Nova, &path, body);
    };
    let _undo = Undo(|| set(10));
    set(0);
    let (key, mut provider) = ("loose-master-1", direct(cloud));
    provider.settings["zones"] = json!(["a"]);
    assert_finds(&provider, &[], &["quota of 0 server groups"]);
    acquire_masters(cloud, &provider, &[key]);
    release(cloud, key);
}
