//! The protocol's guarantees, on a cloud that works.

use harness::servers::openstack::{Api, Fault, OpenStack, Sdk};
use serde_json::{Value, json};

use super::{
    Foreign, acquire, act, assert_alone_and_release, assert_fails, assert_serves, counts, direct,
    first, id, release, request, resize_request, server, until,
};

/// The services' pages have five entries. The provider's security group does not exist yet.
pub(super) fn concurrent_first_orders_are_listed_across_pages(cloud: &OpenStack) {
    // As Neutron responds once the last port of the previous page has been deleted.
    let script = first(1, Fault::Refuse(404), |it| {
        it.line.contains("/ports?") && it.line.contains("marker=")
    });
    let provider = cloud.provider(script).unwrap();
    let keys = Vec::from_iter((1..=7).map(|it| format!("many-worker-{it}")));
    let start = |verb| {
        let calls = keys
            .iter()
            .map(|it| provider.start(verb, &request(it, &[])));
        let calls = Vec::from_iter(calls.map(Result::unwrap));
        Vec::from_iter(calls.into_iter().map(|it| it.succeed().unwrap()))
    };
    let hosts = start("acquire");
    let expected = keys.iter().zip(&hosts);
    let expected = Vec::from_iter(expected.map(|(key, it)| json!({"key": key, "id": it["id"]})));
    let listing = provider.succeed("list", &request("many", &[])).unwrap();
    assert_eq!(
        listing,
        json!({"hosts": expected, "zones": ["a", "b", "c"], "stopped": [], "lost": []})
    );

    for key in &keys {
        let port = &cloud.ports(key).unwrap()[0];
        assert_eq!(port["port_security_enabled"], true);
        let groups = port["security_groups"].as_array().unwrap();
        assert_eq!(groups.len(), 1);
        let path = format!("/security-groups/{}", groups[0].as_str().unwrap());
        let group = &cloud.admin.get(Api::Neutron, &path).unwrap()["security_group"];
        assert_eq!(group["name"], "gatehouse-k8s.example.org");
        let mut rules = group["security_group_rules"].as_array().unwrap().iter();
        assert!(rules.any(|it| it["direction"] == "ingress" && it["protocol"].is_null()));
    }
    start("release");
    assert!(keys.iter().all(|key| counts(cloud, key) == (0, 0)));
}

pub(super) fn a_key_keeps_its_host_and_its_host_key(cloud: &OpenStack) {
    let (key, mut provider) = ("same-master-1", direct(cloud));
    provider.sdk = Sdk::Debian12;
    provider.settings["zones"] = json!(["a", "c"]);
    let order = request(key, &["b", "c", "a"]);
    let host = provider.succeed("acquire", &order).unwrap();
    let expected = json!({
        "id": host["id"],
        "address": host["address"],
        "host_key": order["host_key"],
        "zone": "c",
        "sizes": ["small", "medium", "large"],
        "cloud_init": true,
        "location": format!("the project {} in the region one", cloud.member.project),
    });
    assert_eq!(host, expected);
    let created = server(cloud, id(&host));
    assert_eq!(created["config_drive"], "True");
    // Four flavors are as small, and are unfit or need a volume.
    assert_eq!(created["flavor"]["original_name"], "m.small");

    provider.sdk = Sdk::Debian13;
    assert_eq!(acquire(&provider, key, &["a"]), host);
    // As the broker asks when it corrects an old store.
    let bare = json!({"cluster": "same", "key": key, "size": "small"});
    assert_eq!(provider.succeed("acquire", &bare).unwrap(), host);
    assert_alone_and_release(cloud, key, &host);
    release(cloud, key);
    assert_fails(&provider, "acquire", &bare, 2, "the request has no");
    assert_eq!(counts(cloud, key), (0, 0));
}

pub(super) fn a_resize_is_confirmed_also_after_a_kill(cloud: &OpenStack) {
    let (key, provider) = ("grow-worker-1", direct(cloud));
    let host = acquire(&provider, key, &["a"]);
    let resize = |size, flavor| {
        let request = resize_request(key, &host, size);
        provider.succeed("resize", &request).unwrap();
        assert_eq!(server(cloud, id(&host))["flavor"]["original_name"], flavor);
        assert_serves(cloud, key, &host);
    };
    let script = first(usize::MAX, Fault::LoseRequest, |it| {
        it.body.contains("confirmResize")
    });
    let cut_off = cloud.provider(script).unwrap();
    let call = cut_off.start("resize", &resize_request(key, &host, "medium"));
    let has_status = |status: &str| server(cloud, id(&host))["status"] == status;
    until("an unconfirmed resize", || has_status("VERIFY_RESIZE"));
    call.unwrap().kill();
    resize("medium", "m.medium");
    // Nova cannot shrink its disk.
    resize("small", "m.medium");
    act(cloud, &host, json!({"os-stop": null}));
    until("the server to stop", || has_status("SHUTOFF"));
    resize("large", "m.large");
    assert_alone_and_release(cloud, key, &host);
}

pub(super) fn foreign_objects_of_the_same_name_are_left_alone(cloud: &OpenStack) {
    let key = "twin-worker-1";
    let foreign = Foreign::create(cloud, key);
    // As a cloud behaves that ignores filters.
    let provider = cloud.provider(|request| {
        for filter in ["tags=", "description=", "metadata="] {
            request.line = request.line.replace(filter, "ignored=");
        }
        if request.line.contains("/v2.0/") {
            request.line = request.line.replace("ignored=", "not-tags=");
        }
        Fault::None
    });
    let provider = provider.unwrap();
    let listing = provider.succeed("list", &request(key, &[])).unwrap();
    assert_eq!(listing["hosts"], json!([]));
    let host = acquire(&provider, key, &[]);
    assert_eq!(foreign.others(cloud).len(), 2);
    for object in &foreign.before[..2] {
        let request = resize_request(key, object, "medium");
        assert_fails(&provider, "resize", &request, 1, "has no server");
    }
    // The ID of a release may belong to another key.
    let stale = resize_request("twin-worker-10", &host, "small");
    provider.succeed("release", &stale).unwrap();
    assert_serves(cloud, key, &host);
    provider.succeed("release", &request(key, &[])).unwrap();
    assert_eq!(foreign.others(cloud), [Value::Null; 0]);
    foreign.assert_never_named(&provider);
}

pub(super) fn keys_beyond_the_limits_of_tags_stay_apart(cloud: &OpenStack) {
    let mut provider = direct(cloud);
    provider.settings["owner"] = format!("{0}.{0}.example.org", "o".repeat(60)).into();
    let keys = [1, 2].map(|it| format!("{}-worker-{it}", "k".repeat(63)));
    let host = acquire(&provider, &keys[0], &[]);
    provider
        .succeed("release", &request(&keys[1], &[]))
        .unwrap();
    let listing = provider.succeed("list", &request(&keys[1], &[])).unwrap();
    assert_eq!(
        listing["hosts"],
        json!([{"key": keys[0], "id": host["id"]}])
    );
    provider
        .succeed("release", &request(&keys[0], &[]))
        .unwrap();
    assert_eq!(counts(cloud, &keys[0]), (0, 0));
}
