//! `provisioner init` and `check`: writing a first `cluster.yaml`, and validating one without hosts or a bundle.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use config::cluster::{ClusterSpec, Version};
use config::net::parse_ip_address;
use daemon::output;

use super::OK;
use crate::checks::health::backups::without_copy;
use crate::model::bundle::Bundle;
use crate::model::render::addons;
use crate::model::render::registrar::{api_name, apps_pattern};
use crate::model::stack::{self, Stack, components};
use crate::planning::survey::read_spec;

/// Settings that most clusters need sooner or later.
const OPTIONAL: &str = "\
# SSH settings for all hosts. What is absent comes from your SSH configuration; the default user is root.
#ssh: {user: admin, key: ~/.ssh/id_ed25519}

# The route registry. Without it, the routers need a route file for this cluster.
#registry:
#  addresses: [\"https://registry.example.org:8444\"]
#  ca: registry-ca.pem
#  credentials: {token: operator.token}

# The masters take daily backups, and keep a copy on a second host. The first `apply` writes their key, NAME.backup.key,
# beside this file. The next line declines them.
#backup: none
";

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// The cluster's name
    name: String,
    /// DNS zone that points to the routers
    #[arg(long)]
    zone: String,
    /// Address of a master. May be repeated
    #[arg(long = "master", value_name = "ADDRESS", required = true, value_parser = parse_ip_address)]
    masters: Vec<IpAddr>,
    /// Address of a worker. May be repeated; without any, the master runs the pods too
    #[arg(long = "worker", value_name = "ADDRESS", value_parser = parse_ip_address)]
    workers: Vec<IpAddr>,
    /// Address from which a router connects to the hosts. May be repeated
    #[arg(long = "router", value_name = "ADDRESS", required = true, value_parser = parse_ip_address)]
    routers: Vec<IpAddr>,
    /// Kubernetes version; the bundle must have the same. Default: that of bundle.tar beside the file, or else that of `bundle list`
    #[arg(long, value_name = "VERSION")]
    kubernetes: Option<String>,
    /// The file to write. It must not exist
    #[arg(long, short, value_name = "FILE", default_value = "cluster.yaml")]
    file: PathBuf,
}

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The file to validate
    #[arg(long, short, value_name = "FILE", default_value = "cluster.yaml")]
    file: PathBuf,
}

pub(super) fn init(args: &InitArgs) -> Result<u8> {
    let (text, name) = (text(args), args.file.display());
    let spec = ClusterSpec::parse(&text, &args.file);
    let spec = spec.map_err(|errors| {
        anyhow!(
            "{name} is not written, because it would be invalid:\n{}",
            errors.report().trim_end()
        )
    })?;
    let summary = summary(&spec)?;
    let mut file = match OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&args.file)
    {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{name} exists: edit it, or choose another name with --file")
        }
        opened => opened.with_context(|| format!("cannot create {name}"))?,
    };
    file.write_all(text.as_bytes())
        .with_context(|| format!("cannot write {name}"))?;
    output::print(&format!(
        "Wrote {name}: {summary}Next, set `registry` in it, and run:\n  provisioner bundle create --kubernetes {} --output bundle.tar\n  provisioner apply\n",
        spec.version
    ))?;
    Ok(OK)
}

pub(super) fn check(args: &CheckArgs) -> Result<u8> {
    let spec = read_spec(&args.file)?;
    addons::check_switches(&spec).map_err(|it| anyhow!("{}: {it}", args.file.display()))?;
    let summary = summary(&spec)?;
    output::warn(&super::check::cluster(&args.file, &spec));
    output::print(&format!("{} is valid: {summary}", args.file.display()))?;
    Ok(OK)
}

/// Fails if the file's settings do not work with its Kubernetes version.
fn summary(spec: &ClusterSpec) -> Result<String> {
    Stack::choose(spec, &Default::default()).map_err(|reasons| anyhow!(reasons.join("\n")))?;
    let backups = without_copy(spec)
        .map(|reason| format!("There is no second copy of its data: {reason}.\n"));
    Ok(format!(
        "cluster {}, Kubernetes {}, {} master(s), {} worker(s).\nThese names must resolve to the routers: {} and {}\n{}",
        spec.name,
        spec.version,
        spec.masters.len(),
        spec.workers.len(),
        api_name(spec),
        apps_pattern(spec),
        backups.unwrap_or_default()
    ))
}

/// The Kubernetes version of `bundle.tar` in the directory of a new file, or else the default.
pub(crate) fn kubernetes_beside(file: &Path) -> Version {
    let bundle = Bundle::open(&file.with_file_name("bundle.tar")).ok();
    let version = bundle.and_then(|it| stack::numbers(&it.item("kubelet")?.version));
    version.unwrap_or_else(components::default_kubernetes)
}

fn text(args: &InitArgs) -> String {
    let kubernetes = args
        .kubernetes
        .clone()
        .unwrap_or_else(|| kubernetes_beside(&args.file).to_string());
    let [name, zone, version] =
        [&args.name, &args.zone, &kubernetes].map(|it| serde_json::Value::from(it.as_str()));
    let hosts = |role: &str, addresses: &[IpAddr]| -> String {
        let host =
            |(number, address)| format!("  - {{name: {role}-{number}, address: \"{address}\"}}\n");
        let hosts: String = (1..).zip(addresses).map(host).collect();
        if hosts.is_empty() {
            hosts
        } else {
            format!("{role}s:\n{hosts}")
        }
    };
    let (masters, workers) = (
        hosts("master", &args.masters),
        hosts("worker", &args.workers),
    );
    let plan = if args.workers.is_empty() {
        "single"
    } else {
        "clustered"
    };
    let routers = serde_json::json!(args.routers);
    format!(
        "# Run `provisioner check` after each edit, and `provisioner plan` to see what it changes.\n\
         name: {name}\n\
         plan: {plan}  # single: one host. clustered: 1, 3 or 5 masters, 1 to 100 workers\n\
         version: {version}\n\
         bundle: bundle.tar  # made by `provisioner bundle create`\n\n\
         # Each address is the one that the other hosts and the routers use.\n\
         {masters}{workers}\n\
         # The API is at api-NAME.ZONE, applications at APP-apps-NAME.ZONE.\n\
         dns: {{zone: {zone}}}\n\n\
         # Only the routers and the cluster's own hosts can reach its API and ingress ports.\n\
         routers:\n  - {{name: edge, addresses: {routers}}}\n\n\
         {OPTIONAL}"
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn args(file: PathBuf, name: &str, workers: &[&str]) -> InitArgs {
        InitArgs {
            name: name.to_owned(),
            zone: "k8s.example.org".to_owned(),
            masters: vec!["10.0.7.11".parse().unwrap()],
            workers: workers.iter().map(|it| it.parse().unwrap()).collect(),
            routers: vec!["fd00::1".parse().unwrap()],
            kubernetes: Some("v1.34.3".to_owned()),
            file,
        }
    }

    #[test]
    fn the_file_is_valid_with_and_without_its_optional_settings() {
        for workers in [&[][..], &["10.0.7.21", "10.0.7.22"]] {
            let text = text(&args(PathBuf::new(), "acme", workers));
            let uncommented = ["ssh", "registry", "  ", "backup"]
                .iter()
                .fold(text.clone(), |all, it| {
                    all.replace(&format!("\n#{it}"), &format!("\n{it}"))
                });
            for (text, has_registry) in [(text, false), (uncommented, true)] {
                let spec = ClusterSpec::parse(&text, "cluster.yaml".as_ref()).unwrap();
                assert_eq!(
                    (spec.workers.len(), spec.registry.is_some()),
                    (workers.len(), has_registry)
                );
            }
        }
    }

    #[test]
    fn nothing_is_overwritten_and_nothing_invalid_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cluster.yaml");
        assert!(init(&args(file.clone(), "a\nplan: b", &[])).is_err());
        assert!(!file.exists());
        fs::write(&file, "mine").unwrap();
        assert!(init(&args(file.clone(), "acme", &[])).is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), "mine");
    }
}
