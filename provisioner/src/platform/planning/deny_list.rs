//! The deny list of a platform's edge hosts.

use std::path::PathBuf;

use anyhow::{Result, anyhow};
use config::guard::{DenyList, DenySources};
use config::net::IpRange;
use config::platform::PlatformSpec;
use daemon::files::read_deny_list;

use crate::platform::model::private_networks;

/// Published lists have the private ranges, so the files' ranges spare the networks of the clusters' hosts.
pub(super) fn read(spec: &PlatformSpec) -> Result<DenyList> {
    let published = read_files(&spec.deny.files)?.sparing(&host_networks(spec));
    Ok([published.ranges(), &spec.deny.ranges].concat().into())
}

/// One line for each file, with what it denies.
pub(crate) fn describe_files(spec: &PlatformSpec) -> Result<Vec<String>> {
    let networks = host_networks(spec);
    let describe = |file: &PathBuf| {
        let list = read_files(std::slice::from_ref(file))?;
        let note = if list.is_empty() {
            ", so it denies nobody: check its download"
        } else if list.sparing(&networks) != list {
            ", less the private networks or pool hosts that the clusters use"
        } else {
            ""
        };
        let count = list.ranges().len();
        Ok(format!("{} has {count} ranges{note}.", file.display()))
    };
    spec.deny.files.iter().map(describe).collect()
}

fn read_files(files: &[PathBuf]) -> Result<DenyList> {
    let sources = DenySources {
        ranges: Vec::new(),
        files: files.to_vec(),
    };
    read_deny_list(&sources).map_err(|errors| anyhow!(errors.report()))
}

fn host_networks(spec: &PlatformSpec) -> Vec<IpRange> {
    let pool = spec.pool.iter().flat_map(|it| &it.value.hosts);
    let mut networks = spec.registry_from.clone().unwrap_or_else(private_networks);
    networks.extend(pool.map(|it| IpRange::single(it.address)));
    networks
}
