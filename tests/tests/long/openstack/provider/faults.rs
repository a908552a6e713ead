//! The faults of a cloud, one at a time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, Mutex};
use std::time::{Duration, Instant};

use harness::servers::openstack::{Api, Fault, OpenStack, Provider};
use serde_json::{Value, json};

use super::findings::assert_finds;
use super::{
    NO_CAPACITY, acquire, act, assert_alone_and_release, assert_fails, assert_serves, counts,
    direct, first, id, release, request, resize_request, server, until,
};

/// Undoes a change of the cloud, also if its check fails.
pub(super) struct Undo<F: FnMut()>(pub(super) F);

impl<F: FnMut()> Drop for Undo<F> {
    fn drop(&mut self) {
        self.0();
    }
}

pub(super) fn put(cloud: &OpenStack, api: Api, path: &str, body: Value) {
    cloud.admin.send("PUT", api, path, body).unwrap();
}

pub(super) fn pause<'a>(cloud: &'a OpenStack, service: &'a str) -> Undo<impl FnMut() + 'a> {
    let signal = move |name| {
        let kill = format!("kill -{name} $(cat /run/{service}.pid)");
        cloud.run(&kill).unwrap();
    };
    signal("STOP");
    Undo(move || signal("CONT"))
}

/// Allocates all of a hypervisor's free memory to somebody else.
fn fill<'a>(cloud: &'a OpenStack, host: &str) -> Undo<impl FnMut() + use<'a>> {
    let get = |path: &str| cloud.admin.get(Api::Placement, path).unwrap();
    let found = get(&format!("/resource_providers?name={host}"));
    let uuid = found["resource_providers"][0]["uuid"].as_str().unwrap();
    let path = format!("/resource_providers/{uuid}");
    let total = get(&format!("{path}/inventories/MEMORY_MB"))["total"].as_u64();
    let used = get(&format!("{path}/usages"))["usages"]["MEMORY_MB"].as_u64();
    let resources = json!({"resources": {"MEMORY_MB": total.unwrap() - used.unwrap()}});
    let body = json!({"allocations": {uuid: resources}, "project_id": "other", "user_id": "other"});
    let path = format!("/allocations/{uuid}");
    put(cloud, Api::Placement, &path, body);
    Undo(move || {
        let freed = cloud
            .admin
            .send("DELETE", Api::Placement, &path, json!(null));
        freed.unwrap();
    })
}

fn creations(provider: &Provider) -> usize {
    let requests = provider.proxy.requests().into_iter();
    let creations = requests.filter(|it| it.starts_with("POST /v2.1/servers "));
    creations.count()
}

pub(super) fn expired_tokens_and_rate_limits_are_waited_out(cloud: &OpenStack) {
    let (attempts, last) = (AtomicUsize::new(0), Mutex::new(Instant::now()));
    let provider = cloud.provider(move |request| {
        if !request.creates("servers") {
            return Fault::None;
        }
        let pause = std::mem::replace(&mut *last.lock().unwrap(), Instant::now()).elapsed();
        match attempts.fetch_add(1, Ordering::SeqCst) {
            0 => Fault::Refuse(429),
            // A client that ignores Retry-After is banned.
            1 if pause < Duration::from_secs(1) => Fault::Refuse(403),
            1 => Fault::ExpireToken,
            _ => Fault::None,
        }
    });
    let (key, provider) = ("slow-worker-1", provider.unwrap());
    let host = acquire(&provider, key, &[]);
    let requests = provider.proxy.requests();
    let logins = requests.iter().filter(|it| it.contains("/auth/tokens"));
    assert_eq!((logins.count(), creations(&provider)), (2, 3));
    assert_alone_and_release(cloud, key, &host);
}

pub(super) fn an_exhausted_quota_is_no_capacity(cloud: &OpenStack) {
    let (key, provider) = ("quota-worker-1", direct(cloud));
    let project = &cloud.member.project;
    let set = |cores: i64, ports: i64| {
        let body = json!({"quota_set": {"cores": cores, "force": true}});
        put(cloud, Api::Nova, &format!("/os-quota-sets/{project}"), body);
        let body = json!({"quota": {"port": ports}});
        put(cloud, Api::Neutron, &format!("/quotas/{project}"), body);
    };
    let _undo = Undo(|| set(800, 500));
    for (cores, ports, unit) in [(0, 500, "quota of 0 CPUs"), (800, 0, "quota of 0 ports")] {
        set(cores, ports);
        assert_finds(&provider, &[unit], &[]);
        let text = "quota has no room";
        assert_fails(&provider, "acquire", &request(key, &[]), NO_CAPACITY, text);
        assert_eq!(counts(cloud, key), (0, 0));
    }

    // The port of a lost response takes the last place, and must give it up.
    let limits = cloud.member.get(Api::Nova, "/limits").unwrap();
    let cores = limits["limits"]["absolute"]["totalCoresUsed"].as_i64();
    let ports = cloud.member.list(Api::Neutron, "/ports?fields=id", "ports");
    set(cores.unwrap() + 2, 1 + ports.unwrap().len() as i64);
    let lossy = cloud.provider(first(1, Fault::LoseResponse, |it| it.creates("ports")));
    let host = acquire(&lossy.unwrap(), key, &[]);
    assert_finds(&provider, &[], &["CPUs", "ports"]);
    let resize = resize_request(key, &host, "medium");
    assert_fails(&provider, "resize", &resize, NO_CAPACITY, "Quota exceeded");
    assert_alone_and_release(cloud, key, &host);
}

pub(super) fn a_full_zone_falls_back_to_the_next(cloud: &OpenStack) {
    let (key, provider) = ("full-worker-1", direct(cloud));
    let _zone_a = ["a1", "a2"].map(|host| fill(cloud, host));
    let host = acquire(&provider, key, &["a", "c", "b"]);
    assert_eq!(host["zone"], "c");

    let _others = ["b1", "c1"].map(|host| fill(cloud, host));
    let refused = request("full-worker-2", &["b"]);
    let text = "no zone has room";
    assert_fails(&provider, "acquire", &refused, NO_CAPACITY, text);
    assert_eq!(counts(cloud, "full-worker-2"), (0, 0));
    let resize = resize_request(key, &host, "large");
    assert_fails(&provider, "resize", &resize, NO_CAPACITY, "no hypervisor");
    assert_alone_and_release(cloud, key, &host);
}

pub(super) fn a_failed_build_is_deleted(cloud: &OpenStack) {
    let services = cloud.admin.get(Api::Nova, "/os-services?host=broken1");
    let path = format!("/os-services/{}", id(&services.unwrap()["services"][0]));
    put(cloud, Api::Nova, &path, json!({"status": "enabled"}));
    let _undo = Undo(|| put(cloud, Api::Nova, &path, json!({"status": "disabled"})));

    let (key, mut provider) = ("error-worker-1", direct(cloud));
    let host = acquire(&provider, key, &["broken", "b"]);
    assert_eq!((&host["zone"], creations(&provider)), (&json!("b"), 2));
    assert_alone_and_release(cloud, key, &host);
    provider.settings["zones"] = json!(["broken"]);
    assert_fails(&provider, "acquire", &request(key, &[]), 1, "aborted");
    assert_eq!(counts(cloud, key), (0, 0));
}

pub(super) fn a_stuck_build_is_deleted(cloud: &OpenStack) {
    let (key, provider) = ("stuck-worker-1", direct(cloud));
    let paused = pause(cloud, "c1");
    let call = provider.start("acquire", &request(key, &["c", "b"]));
    let age = format!(
        "mariadb -N -e \"UPDATE nova.instances SET created_at = created_at - INTERVAL 11 MINUTE \
         WHERE display_name = '{key}'; SELECT ROW_COUNT()\""
    );
    until("a scheduled server", || {
        cloud.run(&age).unwrap().trim() == "1"
    });
    let host = call.unwrap().succeed().unwrap();
    drop(paused);
    assert_eq!(host["zone"], "b");
    assert_alone_and_release(cloud, key, &host);
}

/// Until the scheduler has chosen a cell, a server is only a build request.
pub(super) fn an_unscheduled_server_is_listed_and_released(cloud: &OpenStack) {
    let (key, provider) = ("early-worker-1", direct(cloud));
    let paused = pause(cloud, "scheduler");
    let call = provider.start("acquire", &request(key, &[]));
    until("a build request", || counts(cloud, key) == (1, 1));
    call.unwrap().kill();
    let listing = provider.succeed("list", &request(key, &[])).unwrap();
    let id = &cloud.servers(key).unwrap()[0]["id"];
    assert_eq!(listing["hosts"], json!([{"key": key, "id": id}]));
    release(cloud, key);
    drop(paused);
    // The scheduler works in order.
    let later = acquire(&provider, "early-worker-2", &[]);
    assert_eq!(counts(cloud, key), (0, 0));
    assert_alone_and_release(cloud, "early-worker-2", &later);
}

pub(super) fn a_lost_response_creates_no_second_server(cloud: &OpenStack) {
    let key = "lost-worker-1";
    for (fault, expected) in [
        (Fault::LoseResponse, 1),
        (Fault::TimeOut, 1),
        (Fault::LoseRequest, 2),
    ] {
        let provider = cloud.provider(first(1, fault, |it| it.creates("servers")));
        let provider = provider.unwrap();
        let host = acquire(&provider, key, &[]);
        assert_eq!(creations(&provider), expected, "{fault:?}");
        assert_alone_and_release(cloud, key, &host);
    }
}

pub(super) fn concurrent_calls_agree_on_one_server(cloud: &OpenStack) {
    let (barrier, arrived) = (Barrier::new(3), AtomicUsize::new(0));
    let provider = cloud.provider(move |request| {
        if request.creates("servers") && arrived.fetch_add(1, Ordering::SeqCst) < 3 {
            barrier.wait();
        }
        Fault::None
    });
    let (key, provider) = ("race-worker-1", provider.unwrap());
    let calls = ["a", "b", "c"].map(|it| provider.start("acquire", &request(key, &[it])));
    let [host, others @ ..] = calls.map(|it| it.unwrap().succeed().unwrap());
    assert_eq!(others, [host.clone(), host.clone()]);
    assert_eq!(creations(&provider), 3);
    assert_alone_and_release(cloud, key, &host);
}

/// It may hold a tenant's data. Only `release` deletes it, and does not hide a failure to.
pub(super) fn a_server_that_has_run_is_kept_in_error(cloud: &OpenStack) {
    let (key, provider) = ("sick-worker-1", direct(cloud));
    let host = acquire(&provider, key, &[]);
    act(cloud, &host, json!({"os-resetState": {"state": "error"}}));
    let text = "is kept for its data";
    assert_fails(&provider, "acquire", &request(key, &[]), 1, text);
    act(cloud, &host, json!({"lock": null}));
    assert_fails(&provider, "release", &request(key, &[]), 1, "is locked");
    assert_eq!(server(cloud, id(&host))["status"], "ERROR");
    assert_eq!(counts(cloud, key), (1, 1));
    act(cloud, &host, json!({"unlock": null}));
    release(cloud, key);
}

pub(super) fn stopped_servers_are_started_and_none_is_created(cloud: &OpenStack) {
    let keys = ["off-worker-1", "off-worker-2"];
    let provider = direct(cloud);
    let hosts = keys.map(|key| acquire(&provider, key, &[]));
    let stopped = || provider.succeed("list", &request(keys[0], &[])).unwrap()["stopped"].take();
    assert_eq!(stopped(), json!([]));
    for host in &hosts {
        act(cloud, host, json!({"os-stop": null}));
    }
    until("both servers to stop", || stopped() == json!(keys));
    let start = json!({"cluster": "off", "keys": [keys[0], "off-worker-3"]});
    provider.succeed("start", &start).unwrap();
    until("the first server to run", || {
        server(cloud, id(&hosts[0]))["status"] == "ACTIVE"
    });
    assert_eq!(stopped(), json!([keys[1]]));
    assert_eq!(counts(cloud, "off-worker-3"), (0, 0));
    let lost = || provider.succeed("list", &request(keys[0], &[])).unwrap()["lost"].take();
    assert_eq!(lost(), json!([]));
    act(cloud, &hosts[1], json!({"forceDelete": null}));
    until("the deleted server to be lost", || {
        lost() == json!([keys[1]])
    });
    keys.iter().for_each(|key| release(cloud, key));
}

pub(super) fn a_release_with_credentials_of_another_project_fails(cloud: &OpenStack) {
    let key = "moved-worker-1";
    let mut provider = direct(cloud);
    let correct: Value = serde_json::from_str(&provider.clouds).unwrap();
    let mut release = request(key, &[]);
    release["location"] = acquire(&provider, key, &[])["location"].take();
    let mut other = correct.clone();
    for field in ["username", "password", "project_name"] {
        other["clouds"]["test"]["auth"][field] = json!("admin");
    }
    provider.clouds = other.to_string();
    assert_fails(
        &provider,
        "release",
        &release,
        1,
        "but the credentials are for",
    );
    // A file that leaves out the cloud's only region means the same place.
    let mut without_region = correct;
    without_region["clouds"]["test"]["region_name"] = json!("");
    provider.clouds = without_region.to_string();
    provider.succeed("release", &release).unwrap();
    assert_eq!(counts(cloud, key), (0, 0));
}

pub(super) fn a_spare_does_not_get_the_address_of_a_lost_node(cloud: &OpenStack) {
    let key = "spare-worker-2";
    let network = cloud
        .member
        .create(Api::Neutron, "network", json!({"name": "narrow"}));
    // Its addresses for servers are 192.0.2.2 to 192.0.2.6.
    let subnet = json!({"network_id": network.unwrap(), "ip_version": 4, "cidr": "192.0.2.0/29"});
    cloud.member.create(Api::Neutron, "subnet", subnet).unwrap();
    let mut provider = direct(cloud);
    provider.settings["network"] = json!("narrow");
    let mut order = request(key, &[]);
    let addresses = |last| Vec::from_iter((2..=last).map(|it| format!("192.0.2.{it}")));
    order["reserved_addresses"] = json!(addresses(6));
    assert_fails(&provider, "acquire", &order, NO_CAPACITY, "no free address");
    assert_eq!(counts(cloud, key), (0, 0));
    order["reserved_addresses"] = json!(addresses(5));
    let host = provider.succeed("acquire", &order).unwrap();
    assert_eq!(host["address"], "192.0.2.6");
    assert_alone_and_release(cloud, key, &host);
}

/// Nova's listing skips a cell that is down, with status 200.
pub(super) fn a_server_that_the_listing_omits_is_found(cloud: &OpenStack) {
    let key = "hidden-worker-1";
    let host = acquire(&direct(cloud), key, &[]);
    let blind = cloud.provider(|request| {
        request.line = request.line.replace("tags=", "tags=none");
        Fault::None
    });
    let blind = blind.unwrap();
    let repeated = blind.start("acquire", &request(key, &[])).unwrap();
    assert_eq!(repeated.succeed().unwrap(), host);
    assert_serves(cloud, key, &host);
    blind.succeed("release", &request(key, &[])).unwrap();
    assert_eq!(counts(cloud, key), (0, 0));
}
