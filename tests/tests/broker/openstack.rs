//! The OpenStack provider, with the real SDK, against a scripted API that loses responses, pages its lists and limits its rate.

use harness::folder::{self, Folder};
use harness::program;
use harness::servers::openstack::{Fault, Message, ScriptedCloud};
use harness::tool::{Output, Tool};
use serde_json::{Value, json};

fn request(key: &str) -> Value {
    json!({"cluster": "shop", "key": key, "size": "small", "user_data": "#cloud-config\n", "host_key": "ssh-ed25519 AAAA"})
}

fn call(cloud: &ScriptedCloud, verb: &str, key: &str) -> Value {
    succeed(cloud, verb, &request(key))
}

fn succeed(cloud: &ScriptedCloud, verb: &str, request: &Value) -> Value {
    let output = run(cloud, verb, request);
    assert!(output.status.success(), "{output:?}");
    serde_json::from_str(&output.stdout).unwrap()
}

fn run(cloud: &ScriptedCloud, verb: &str, request: &Value) -> Output {
    let directory = Folder::new("openstack").unwrap();
    let [clouds, settings] = ["clouds.yaml", "openstack.yaml"].map(|it| directory.path().join(it));
    folder::write_secret(&clouds, cloud.clouds_file()).unwrap();
    let fields = json!({"clouds": clouds, "owner": "k8s.example.org", "image": "debian-13", "network": "nodes"});
    folder::write(&settings, fields.to_string()).unwrap();
    let provisioner = program::binary("provisioner").unwrap();
    let provider = Tool::new(provisioner.to_str().unwrap())
        .args(["openstack", "--file", settings.to_str().unwrap(), verb])
        .input(request.to_string());
    provider.run().unwrap()
}

/// Each is `NAME CPUS MIB GB`. Those whose name has `gpu` have one.
fn offer(cloud: &ScriptedCloud, flavors: &str) {
    let flavor = |(index, text): (usize, &str)| {
        let words = Vec::from_iter(text.split_whitespace());
        let number = |position: usize| words[position].parse::<u32>().unwrap();
        let specs = text.contains("gpu").then(|| json!({"resources:VGPU": "1"}));
        json!({"id": index.to_string(), "name": words[0], "vcpus": number(1), "ram": number(2), "disk": number(3), "specs": specs})
    };
    cloud.set(
        "flavors",
        flavors.split(',').enumerate().map(flavor).collect(),
    );
}

fn counts(cloud: &ScriptedCloud) -> [usize; 3] {
    ["servers", "ports", "security_groups"].map(|it| cloud.all(it).len())
}

#[test]
fn a_lost_response_creates_no_second_server_and_leaks_no_port_or_volume() {
    for fault in [
        Fault::LoseResponse,
        Fault::TimeOut,
        Fault::CutResponse,
        Fault::LoseRequest,
    ] {
        let (sender, spoiled) = std::sync::mpsc::channel();
        let mut pending = vec!["security-groups", "ports", "volumes", "servers"];
        let script = move |request: &Message| {
            let Some(position) = pending.iter().position(|it| request.creates(it)) else {
                return Fault::None;
            };
            sender.send(pending.remove(position)).unwrap();
            fault
        };
        let cloud = ScriptedCloud::start(script).unwrap();
        offer(&cloud, "diskless 2 4096 0");
        let host = call(&cloud, "acquire", "shop-worker-1");
        assert_eq!(spoiled.try_iter().count(), 4, "{fault:?}");
        let [volume] = cloud.all("volumes").try_into().unwrap();
        assert_eq!(
            volume["attachments"][0]["server_id"], host["id"],
            "{fault:?}"
        );
        assert_eq!(counts(&cloud), [1, 1, 1], "{fault:?}");
        let port = &cloud.all("ports")[0];
        assert_eq!(port["device_id"], host["id"], "{fault:?}");
        assert_eq!(port["fixed_ips"][0]["ip_address"], host["address"]);
        assert_eq!(cloud.created_servers(), 1, "{fault:?}");
    }
}

#[test]
fn paged_lists_and_a_rate_limit_hide_no_host() {
    let mut requests = 0;
    let cloud = ScriptedCloud::start(move |_| {
        requests += 1;
        if requests % 20 == 0 {
            Fault::Refuse(429)
        } else {
            Fault::None
        }
    })
    .unwrap();
    let [first, second] =
        ["shop-worker-1", "shop-worker-2"].map(|key| call(&cloud, "acquire", key));
    assert_eq!(call(&cloud, "acquire", "shop-worker-2"), second);
    call(&cloud, "release", "shop-worker-2");
    assert_eq!(counts(&cloud), [1, 1, 1]);
    let hosts = json!([{"key": "shop-worker-1", "id": first["id"]}]);
    assert_eq!(call(&cloud, "list", "shop-worker-1")["hosts"], hosts);
}

/// Excerpts of the clouds' lists, with the flavor that each size should get. Cleura's `b.8c16gb` is inferred from its naming scheme.
#[test]
fn each_size_gets_the_closest_flavor_of_a_public_cloud() {
    let infomaniak = "a2-ram4-disk0 2 4096 0, a2-ram4-disk20-perf1 2 4096 20, a2-ram4-disk50-perf1 2 4096 50, a4-ram8-disk0 4 8192 0,
        a4-ram8-disk50-perf1 4 8192 50, a4-ram16-disk50-perf1 4 16384 50, a8-ram16-disk0 8 16384 0, a8-ram16-disk50-perf1 8 16384 50";
    let ovhcloud = "d2-2 1 2000 25, d2-4 2 4000 50, d2-8 4 8000 50, s1-8 2 8000 40, b2-7 2 7000 50, b2-15 4 15000 100,
        b2-30 8 30000 200, b2-30-flex 8 30000 50, win-b2-30-flex 8 30000 50, r2-15 2 15000 50, r2-120 8 120000 200";
    let sovereign_cloud_stack = "SCS-1V-4 1 4096 0, SCS-2V-4 2 4096 0, SCS-2V-4-20s 2 4096 20, SCS-2V-8 2 8192 0, SCS-4V-8 4 8192 0,
        SCS-4V-16 4 16384 0, SCS-4V-16-100s 4 16384 100, SCS-8V-16 8 16384 0, SCS-8V-32 8 32768 0";
    let cleura = "b.2c4gb 2 4096 0, b.4c8gb 4 8192 0, b.6c16gb 6 16384 0, b.8c16gb 8 16384 0";
    let open_telekom_cloud =
        "s3.large.2 2 4096 0, s3.large.4 2 8192 0, s3.xlarge.2 4 8192 0, s3.2xlarge.2 8 16384 0";
    let lopsided = "a-gpu 2 4096 40, memory 2 65536 40, even 4 8192 40, large 8 16384 40";
    for (flavors, expected, needs_volumes) in [
        (
            infomaniak,
            [
                "a2-ram4-disk50-perf1",
                "a4-ram8-disk50-perf1",
                "a8-ram16-disk50-perf1",
            ],
            false,
        ),
        (ovhcloud, ["d2-4", "d2-8", "b2-30-flex"], false),
        (
            sovereign_cloud_stack,
            ["SCS-2V-4", "SCS-4V-8", "SCS-8V-16"],
            true,
        ),
        (cleura, ["b.2c4gb", "b.4c8gb", "b.8c16gb"], true),
        (
            open_telekom_cloud,
            ["s3.large.2", "s3.xlarge.2", "s3.2xlarge.2"],
            true,
        ),
        (lopsided, ["even", "even", "large"], false),
    ] {
        let cloud = ScriptedCloud::start(|_| Fault::None).unwrap();
        offer(&cloud, flavors);
        for size in ["small", "medium", "large"] {
            let mut order = request(&format!("shop-{size}"));
            order["size"] = json!(size);
            succeed(&cloud, "acquire", &order);
        }
        let servers = cloud.all("servers");
        assert_eq!(
            Vec::from_iter(servers.iter().map(|it| &it["flavor"]["name"])),
            expected
        );
        assert_eq!(
            cloud.all("volumes").len(),
            if needs_volumes { 3 } else { 0 }
        );
    }
}

#[test]
fn a_release_deletes_the_boot_volume_and_the_last_one_the_server_group() {
    let mut is_first = true;
    let cloud = ScriptedCloud::start(move |request| {
        match request.creates("os-server-groups") && std::mem::take(&mut is_first) {
            true => Fault::LoseResponse,
            false => Fault::None,
        }
    });
    let (cloud, keys) = (cloud.unwrap(), ["shop-master-1", "shop-master-2"]);
    offer(&cloud, "diskless 2 4096 0");
    for key in keys {
        let mut order = request(key);
        (order["role"], order["masters"]) = (json!("master"), json!(3));
        succeed(&cloud, "acquire", &order);
    }
    let [group] = cloud.all("server_groups").try_into().unwrap();
    assert!(
        cloud
            .all("servers")
            .iter()
            .all(|it| it["group"] == group["id"])
    );
    for (key, left) in keys.into_iter().zip([1, 0]) {
        call(&cloud, "release", key);
        assert_eq!(
            ["volumes", "server_groups"].map(|it| cloud.all(it).len()),
            [left; 2]
        );
    }
}

#[test]
fn a_cloud_without_cinder_gets_a_flavor_with_a_disk_or_the_reason() {
    let cloud = ScriptedCloud::start(|_| Fault::None).unwrap();
    cloud.set("services", cloud.all("services")[..3].to_vec());
    offer(&cloud, "diskless 2 4096 0");
    let refused = run(&cloud, "acquire", &request("shop-worker-1"));
    assert!(refused.stderr.contains("has no Cinder"), "{refused:?}");
    offer(&cloud, "diskless 2 4096 0, local 4 16384 100");
    call(&cloud, "acquire", "shop-worker-1");
    assert_eq!(cloud.all("servers")[0]["flavor"]["name"], "local");
}

#[test]
fn check_names_a_missing_microversion_once() {
    let cloud = ScriptedCloud::start(|request| match request.line.contains("/v2.1/") {
        true => Fault::Refuse(406),
        false => Fault::None,
    });
    let report = run(&cloud.unwrap(), "check", &Value::Null).stderr;
    assert_eq!(report.lines().count(), 1, "{report}");
    assert!(
        report.contains("lacks the microversion compute 2.52"),
        "{report}"
    );
}

/// A request for any verb, about the data disk of `shop-worker-1` and this host.
fn disk_request(key: &str, host: &Value, gib: u64) -> Value {
    json!({"cluster": "shop", "key": key, "id": host["id"], "disk": "shop-worker-1", "bytes": gib << 30})
}

#[test]
fn a_data_disk_grows_and_moves_to_one_server_at_a_time_whichever_response_is_lost() {
    for fault in [Fault::LoseResponse, Fault::LoseRequest] {
        let mut pending = vec![
            "POST /v3/volumes ",
            "/os-volume_attachments",
            "/action",
            "DELETE /v2.1/servers/",
            "DELETE /v3/volumes/",
        ];
        let (sender, spoiled) = std::sync::mpsc::channel();
        let cloud = ScriptedCloud::start(move |request| {
            let Some(position) = pending.iter().position(|it| request.line.contains(it)) else {
                return Fault::None;
            };
            sender.send(pending.remove(position)).unwrap();
            fault
        })
        .unwrap();
        let keys = ["shop-worker-1", "shop-worker-2"];
        let [old, new] = keys.map(|key| call(&cloud, "acquire", key));
        let disk = succeed(&cloud, "attach", &disk_request(keys[0], &old, 20));
        let mut to_new = disk_request(keys[1], &new, 30);
        to_new["disk_id"] = disk["id"].clone();
        for verb in ["attach", "release-disk"] {
            let refused = run(&cloud, verb, &to_new).stderr;
            assert!(refused.contains("is attached to the server"), "{refused}");
        }

        succeed(&cloud, "destroy", &disk_request(keys[0], &old, 20));
        assert_eq!(counts(&cloud), [1, 2, 1], "the address stays reserved");
        assert_eq!(succeed(&cloud, "attach", &to_new), disk);
        let listed =
            json!([{"key": keys[0], "id": disk["id"], "bytes": 30_u64 << 30, "host": keys[1]}]);
        call(&cloud, "release", keys[0]);
        assert_eq!(call(&cloud, "list", keys[0])["disks"], listed);

        call(&cloud, "release", keys[1]);
        assert_eq!(
            call(&cloud, "clusters", keys[0])["clusters"],
            json!(["shop"])
        );
        succeed(&cloud, "release-disk", &to_new);
        assert_eq!(cloud.all("volumes").len(), 0);
        assert_eq!(spoiled.try_iter().count(), 5, "{fault:?}");
    }
}

#[test]
fn a_known_disk_is_never_created_anew_and_no_other_cluster_gets_it() {
    let cloud = ScriptedCloud::start(|_| Fault::None).unwrap();
    let host = call(&cloud, "acquire", "shop-worker-1");
    let mut request = disk_request("shop-worker-1", &host, 20);
    let disk = succeed(&cloud, "attach", &request);
    request["disk_id"] = disk["id"].clone();
    succeed(&cloud, "destroy", &request);

    let mut order = self::request("mall-worker-1");
    order["cluster"] = json!("mall");
    let mut foreign = request.clone();
    foreign["id"] = succeed(&cloud, "acquire", &order)["id"].take();
    (foreign["cluster"], foreign["key"]) = (json!("mall"), json!("mall-worker-1"));
    let refused = run(&cloud, "attach", &foreign).stderr;
    assert!(refused.contains("does not list the data disk"), "{refused}");
    succeed(&cloud, "release-disk", &foreign);
    let [volume] = cloud.all("volumes").try_into().unwrap();
    assert_eq!(volume["status"], "available");
}

#[test]
fn the_states_of_servers_are_listed_while_cinder_is_down() {
    let is_down = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let seen = is_down.clone();
    let cloud = ScriptedCloud::start(move |request| {
        let is_cinders = request.line.contains("/v3/volumes");
        match is_cinders && seen.load(std::sync::atomic::Ordering::SeqCst) {
            true => Fault::Refuse(403),
            false => Fault::None,
        }
    })
    .unwrap();
    call(&cloud, "acquire", "shop-worker-1");
    let mut servers = cloud.all("servers");
    servers[0]["status"] = json!("SHUTOFF");
    cloud.set("servers", servers);
    is_down.store(true, std::sync::atomic::Ordering::SeqCst);
    let listing = succeed(
        &cloud,
        "list",
        &json!({"cluster": "shop", "only_states": true}),
    );
    assert_eq!(listing["stopped"], json!(["shop-worker-1"]));
}

#[test]
fn a_deletion_that_a_dead_hypervisor_has_dropped_is_repeated() {
    for verb in ["destroy", "release"] {
        let cloud = ScriptedCloud::start(|_| Fault::None).unwrap();
        let host = call(&cloud, "acquire", "shop-worker-1");
        let mut servers = cloud.all("servers");
        servers[0]["OS-EXT-STS:task_state"] = json!("deleting");
        cloud.set("servers", servers);
        succeed(&cloud, verb, &disk_request("shop-worker-1", &host, 20));
        assert_eq!(cloud.all("servers").len(), 0, "{verb}");
    }
}

#[test]
fn a_duplicate_of_a_data_disk_is_deleted_and_a_later_copy_never() {
    let cloud = ScriptedCloud::start(|_| Fault::None).unwrap();
    let host = call(&cloud, "acquire", "shop-worker-1");
    let mut request = disk_request("shop-worker-1", &host, 20);
    request["disk_id"] = succeed(&cloud, "attach", &request)["id"].take();
    let mut volumes = cloud.all("volumes");
    for (id, day) in [("duplicate", 1), ("copy", 2)] {
        let mut other = volumes[0].clone();
        (other["id"], other["status"]) = (json!(id), json!("available"));
        other["attachments"] = json!([]);
        other["created_at"] = json!(format!("2027-01-0{day}T00:00:05.000000"));
        volumes.push(other);
    }
    cloud.set("volumes", volumes);
    succeed(&cloud, "attach", &request);
    assert_eq!(cloud.all("volumes").len(), 2);
    succeed(&cloud, "release", &request);
    succeed(&cloud, "release-disk", &request);
    let [left] = cloud.all("volumes").try_into().unwrap();
    assert_eq!(left["id"], "copy");
}
