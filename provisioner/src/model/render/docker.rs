//! Docker under kubelet, with a containerd of its own.

use agent::component::{Component, Probe, Trace};
use serde_json::json;

use super::unit::CommandLine;
use super::{Context, empty, image_pulls, images, item, text, unit, unit_file};

const CONFIG: &str = "/etc/docker/daemon.json";

pub(super) fn component(context: &Context<'_>) -> Component {
    let mut config = json!({
        // Pods get their network from CNI.
        "bridge": "none",
        "iptables": false,
        "userland-proxy": false,
        "exec-opts": [format!("native.cgroupdriver={}", context.cgroup_driver.name())],
        "log-driver": "json-file",
        "log-opts": {"max-size": "10m", "max-file": "3"},
        // A new dockerd takes up the old one's containers.
        "live-restore": true,
    });
    // Docker has mirrors for Docker Hub only; `stack::pairs` refuses others.
    if let Some((_, mirrors)) = context.spec.image_pulls.mirrors.first() {
        config["registry-mirrors"] = json!(mirrors);
    }
    let pulls = image_pulls::settings(context);
    let service: Vec<&str> = pulls.service.iter().map(String::as_str).collect();
    let command = CommandLine::new(context.stack, "dockerd").flag("config-file", CONFIG);
    let mut component = Component {
        files: vec![
            item("dockerd"),
            item("docker"),
            item("docker-proxy"),
            item("containerd"),
            item("containerd-shim-runc-v2"),
            item("ctr"),
            item("runc"),
            text(CONFIG, format!("{config:#}\n")),
            unit_file(
                "docker.service",
                unit::service(
                    "Docker",
                    "",
                    &command,
                    &[&["Type=notify"], unit::RUNTIME, &service],
                ),
            ),
        ],
        trials: vec![images::runc_trial(context)],
        prunes: Some(image_pulls::DIRECTORY),
        unit: Some("docker.service"),
        ready: Some(Probe::Command(images::start_container(context, true))),
        leaves: [
            // Its containerd makes this one, whatever it is told.
            "/opt/containerd",
            "/var/lib/docker",
            "/var/lib/dockershim",
            "/run/docker",
            "/run/docker.sock",
            "/run/docker.pid",
            "/run/dockershim.sock",
            "/run/containerd",
            "/etc/docker/key.json",
        ]
        .map(|path| Trace::Folder(path.to_owned()))
        .into(),
        ..empty("docker")
    };
    component.files.extend(pulls.files);
    component
}
