//! containerd, asked by kubelet directly.

use agent::component::{Component, Probe, Trace};
use agent::layout;

use super::unit::{self, CommandLine};
use super::{CgroupDriver, Context, empty, flannel, image_pulls, images, item, text, unit_file};

/// Where it is asked.
pub(super) const SOCKET: &str = "/run/containerd/containerd.sock";

const CONFIG: &str = "/etc/containerd/config.toml";

pub(super) fn component(context: &Context<'_>) -> Component {
    let command = CommandLine::new(context.stack, "containerd").flag("config", CONFIG);
    let pulls = image_pulls::settings(context);
    let service: Vec<&str> = pulls.service.iter().map(String::as_str).collect();
    let mut component = Component {
        files: vec![
            item("containerd"),
            item("containerd-shim-runc-v2"),
            item("ctr"),
            item("runc"),
            text(CONFIG, config(context)),
            unit_file(
                "containerd.service",
                unit::service(
                    "containerd",
                    "",
                    &command,
                    &[&["Type=notify"], unit::RUNTIME, &service],
                ),
            ),
        ],
        trials: vec![images::runc_trial(context)],
        prunes: Some(image_pulls::DIRECTORY),
        unit: Some("containerd.service"),
        ready: Some(Probe::Command(images::start_container(context, true))),
        // From containerd 2 on it waits for plugins in the last one.
        leaves: ["/var/lib/containerd", "/run/containerd", "/run/nri"]
            .map(|path| Trace::Folder(path.to_owned()))
            .into(),
        ..empty("containerd")
    };
    // The container of an interrupted check.
    component
        .leaves
        .push(Trace::Processes("gatehouse-check".to_owned()));
    component.files.extend(pulls.files);
    component.files.extend(image_pulls::hosts_files(context));
    component
}

/// TOML of the version that containerd 1.x reads, and 2.x takes over.
fn config(context: &Context<'_>) -> String {
    let pause = quoted(images::reference(context, "images/pause.tar"));
    let systemd = context.cgroup_driver == CgroupDriver::Systemd;
    let [runc, plugins, networks] = [
        layout::program("runc"),
        super::pod_addresses::plugins(),
        flannel::CNI_FOLDER.to_owned(),
    ]
    .map(|path| quoted(&path));
    let mirrors = match context.spec.image_pulls.mirrors.is_empty() {
        true => String::new(),
        false => format!(
            "\n[plugins.\"io.containerd.grpc.v1.cri\".registry]\n  config_path = {}\n",
            quoted(&image_pulls::hosts_directory())
        ),
    };
    format!(
        r#"version = 2

[plugins."io.containerd.internal.v1.opt"]
  path = "/var/lib/containerd/opt"

[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = {pause}
  # Never below containerd's own, which not every machine may lower.
  restrict_oom_score_adj = true

[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = {plugins}
  conf_dir = {networks}

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
  BinaryName = {runc}
  SystemdCgroup = {systemd}
{mirrors}"#
    )
}

/// A basic string of TOML, which has JSON's escapes.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
