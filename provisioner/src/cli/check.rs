//! Opens everything that `cluster.yaml` and `broker.yaml` name, without contacting a host.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use broker::driver::Target;
use broker::hosts::pool::Pool;
use config::broker::{BrokerConfig, PlansFile};
use config::cluster::{ClusterSpec, Ssh};
use config::openstack::OpenStackFile;
use config::pool::PoolFile;
use config::reader::kinds::PathKind;
use daemon::files::{self, Lint, check_path};
use registry_client::{Credentials, Proof};

use crate::host::remote::is_key_unknown;
use crate::host::remote::key::KeyProblem;
use crate::model::bundle::ensure_installable;
use crate::model::{pki, recipients};
use crate::operations::Wanted;
use crate::service;

/// The warnings for a cluster file. They are not errors, because a file may be checked where its secrets are not.
pub(super) fn cluster(file: &Path, spec: &ClusterSpec) -> Vec<String> {
    let mut lint = Lint::of::<ClusterSpec>(file);
    lint.files.extend(contents(spec));
    if lint.other_paths.is_empty() && spec.bundle.is_some() {
        lint.files.extend(
            Wanted::check_bundle(spec)
                .and_then(ensure_installable)
                .err()
                .map(|it| format!("{it:#}")),
        );
    }
    lint.into_warnings()
}

/// Checks a broker's files, and the pool file if the pool is its provider. `examples` has a cluster of each plan.
pub(super) fn broker(file: &Path, config: &BrokerConfig, examples: &[Target]) -> Result<Lint> {
    let mut lint = Lint::of::<BrokerConfig>(file);
    lint.extend(Lint::of::<PlansFile>(&config.plans));
    let mut invalid = BTreeSet::new();
    for target in examples {
        invalid.extend(contents(&service::parse(&target.file, target)?));
    }
    let pool = super::pool::file_of(&config.provider).transpose();
    let pool = pool.map_err(|error| lint.files.push(format!("provider.command: {error}")));
    if let Ok(Some(file)) = pool {
        match files::parse(&file, PoolFile::parse) {
            Ok(pool) => invalid.extend(ssh_keys(pool.hosts.iter().map(|it| &it.ssh))),
            Err(errors) => lint.files.push(errors.to_string()),
        }
        lint.extend(Lint::of::<PoolFile>(&file));
    }
    match super::openstack::file_of(&config.provider) {
        Some(Ok(file)) => {
            let errors = files::parse(&file, OpenStackFile::parse).err();
            lint.files.extend(errors.map(|errors| errors.to_string()));
            lint.extend(Lint::of::<OpenStackFile>(&file));
        }
        Some(Err(error)) => lint.files.push(format!("provider.command: {error}")),
        None => {}
    }
    lint.files.extend(invalid);
    Ok(lint)
}

/// A warning for each host of the pool that SSH would reject.
pub(super) fn host_keys(config: &BrokerConfig) -> Result<Vec<String>> {
    let Some(file) = super::pool::file_of(&config.provider).transpose()? else {
        return Ok(Vec::new());
    };
    let pool = Pool(files::parse(&file, PoolFile::parse)?);
    let hosts = pool.hosts_without_key().into_iter();
    let unknown =
        hosts.filter(|it| is_key_unknown(it.address, &it.ssh, config.ssh_config.as_deref()));
    let warnings = unknown.map(|host| format!(
        "{}: the SSH host key of {} is not in the broker's known_hosts, so an order that gets this host fails: set its \
         `host_key` to the content of its /etc/ssh/ssh_host_ed25519_key.pub",
        file.display(), host.name));
    Ok(warnings.collect())
}

/// What is wrong with the content of the files that a cluster needs, apart from its bundle. [`Lint`] reports those that cannot
/// be opened.
fn contents(spec: &ClusterSpec) -> Vec<String> {
    let mut problems = ssh_keys(spec.hosts().map(|(_, host)| &host.ssh));
    let mut report = |field: &str, error: Option<anyhow::Error>| {
        problems.extend(error.map(|error| format!("{field}: {error:#}")));
    };
    if let Some(s3) = &spec.volume_backups.s3 {
        report(
            "volume_backups.s3.credentials",
            s3.credentials
                .is_file()
                .then(|| crate::backup::restic::credentials(s3).err())
                .flatten(),
        );
        report(
            "volume_backups.s3.ca",
            s3.ca
                .as_deref()
                .filter(|it| it.is_file())
                .and_then(|it| crate::model::pki::read_ca(it).err()),
        );
    }
    if let Some(registry) = &spec.registry {
        let credentials = Credentials {
            ca: registry.ca.clone(),
            proof: registry.credentials.clone().into(),
        };
        let files = match &credentials.proof {
            Proof::Certificate { certificate, key } => vec![certificate, key],
            Proof::Token(file) => vec![file],
            Proof::None => Vec::new(),
        };
        if files
            .into_iter()
            .chain(&credentials.ca)
            .all(|it| is_readable(it))
        {
            report("registry", credentials.load().err().map(Into::into));
        }
    }
    if let Some(file) = spec.backup.as_ref().map(|it| &it.recipients)
        && is_readable(file)
    {
        report("backup.recipients", recipients::read(file).err());
    }
    if let Some(file) = &spec.image_pulls.ca
        && is_readable(file)
    {
        report("image_pulls.ca", pki::read_ca(file).err());
    }
    if let Some(command) = spec.resize.command.first() {
        let found = check_path(PathKind::Executable, command.as_ref());
        report("resize.command", found.err().map(Into::into));
    }
    problems
}

fn is_readable(file: &Path) -> bool {
    check_path(PathKind::File, file).is_ok()
}

pub(crate) fn ssh_keys<'a>(settings: impl Iterator<Item = &'a Ssh>) -> Vec<String> {
    let files: BTreeSet<&Path> = settings.filter_map(|it| it.key.as_deref()).collect();
    let has_agent = std::env::var_os("SSH_AUTH_SOCK").is_some();
    let problems = files
        .into_iter()
        .filter(|it| is_readable(it))
        .filter_map(KeyProblem::of);
    problems
        .filter(|it| !(it.needs_agent && has_agent))
        .map(|it| it.message)
        .collect()
}
