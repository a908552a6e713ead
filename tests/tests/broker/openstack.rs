//! The OpenStack provider, with the real SDK, against a scripted API that loses responses, pages its lists and limits its rate.

use harness::folder::{self, Folder};
use harness::program;
use harness::servers::openstack::{Fault, Message, ScriptedCloud};
use harness::tool::Tool;
use serde_json::{Value, json};

fn call(cloud: &ScriptedCloud, verb: &str, key: &str) -> Value {
    let directory = Folder::new("openstack").unwrap();
    let [clouds, settings] = ["clouds.yaml", "openstack.yaml"].map(|it| directory.path().join(it));
    folder::write_secret(&clouds, cloud.clouds_file()).unwrap();
    let fields = json!({"clouds": clouds, "owner": "k8s.example.org", "image": "debian-13", "network": "nodes"});
    folder::write(&settings, fields.to_string()).unwrap();
    let request = json!({"cluster": "shop", "key": key, "size": "small", "user_data": "#cloud-config\n", "host_key": "ssh-ed25519 AAAA"});
    let provisioner = program::binary("provisioner").unwrap();
    let provider = Tool::new(provisioner.to_str().unwrap())
        .args(["openstack", "--file", settings.to_str().unwrap(), verb])
        .input(request.to_string());
    serde_json::from_str(&provider.succeed().unwrap()).unwrap()
}

fn counts(cloud: &ScriptedCloud) -> [usize; 3] {
    ["servers", "ports", "security_groups"].map(|it| cloud.all(it).len())
}

#[test]
fn a_lost_response_creates_no_second_server_and_leaks_no_port() {
    for fault in [
        Fault::LoseResponse,
        Fault::TimeOut,
        Fault::CutResponse,
        Fault::LoseRequest,
    ] {
        let (sender, spoiled) = std::sync::mpsc::channel();
        let mut pending = vec!["security-groups", "ports", "servers"];
        let script = move |request: &Message| {
            let Some(position) = pending.iter().position(|it| request.creates(it)) else {
                return Fault::None;
            };
            sender.send(pending.remove(position)).unwrap();
            fault
        };
        let cloud = ScriptedCloud::start(script).unwrap();
        let host = call(&cloud, "acquire", "shop-worker-1");
        assert_eq!(spoiled.try_iter().count(), 3, "{fault:?}");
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
