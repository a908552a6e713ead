//! `provisioner fleet run`: a command for a cluster file, run on an ordered cluster.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use broker::admin::client::{BindingSelection, Client};
use broker::driver::Target;
use broker::model::record::{Binding, OperationState};
use broker::state::last_known;
use broker::storage::key::Key;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _};
use config::broker::BrokerConfig;
use daemon::output;

use super::owner::become_owner;
use crate::cli::scope::{Ordered, Scope};
use crate::cli::{Cli, execute};
use crate::operations::credentials::Revoked;
use crate::service::{self, Workspace};

const COMMANDS: [&str; 12] = [
    "status",
    "maintain",
    "plan",
    "verify",
    "kubeconfig",
    "credentials",
    "certs",
    "etcd",
    "backup",
    "restore",
    "volume",
    "lock",
];

/// Options whose values only the broker may choose, by their IDs.
const RESERVED: [&str; 7] = [
    "accept_data_loss",
    "file",
    "bundle",
    "ssh_config",
    "abandon",
    "previous",
    "here",
];

const EXAMPLES: &str = "\
Examples:
  provisioner fleet run shop verify
  provisioner fleet run shop kubeconfig >shop.kubeconfig
  provisioner fleet run shop certs rotate-ca
  provisioner fleet run shop restore FILE
      FILE is a backup that `provisioner fleet status shop` lists.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct RunArgs {
    /// Name or instance ID of the cluster
    cluster: String,
    /// One of status, plan, verify, maintain, kubeconfig, credentials, certs, etcd, backup, restore, volume and lock, with its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// A command's help needs no broker.
pub(super) fn exit_if_help(args: &RunArgs) {
    if let Err(help) = parse(
        &Vec::from_iter(args.command.iter().map(String::as_str)),
        &[],
    ) && !help.use_stderr()
    {
        help.exit()
    }
}

pub(super) fn run(args: &RunArgs, config: &BrokerConfig) -> Result<u8> {
    let words = Vec::from_iter(args.command.iter().map(String::as_str));
    ensure!(
        COMMANDS.contains(&words[0]),
        "`{}` is not available for an ordered cluster, which only the broker changes and deletes: use one of {}",
        words[0],
        COMMANDS.join(", ")
    );
    let client = Client::new(config.state.clone());
    // An operator needs kubectl most when the platform is broken, and a kubeconfig depends on nothing in the store.
    let needs_store = words[0] != "kubeconfig";
    let target = match client.target(&args.cluster) {
        Err(error) if !needs_store && !client.fleet().is_ok_and(|fleet| fleet.store_connected) => {
            let target = last_known::target(&config.state, &args.cluster).context(error)?;
            output::complain(
                "warning: the broker or its store is unavailable, so the cluster's last known hosts are used\n",
            );
            target
        }
        target => target?,
    };
    if let Some(own) = &config.replication
        && matches!(words[0], "restore" | "volume")
    {
        let infrastructure = client.fleet()?.infrastructure;
        let leader = infrastructure
            .leader()
            .context("no broker leads: see `provisioner fleet status`")?;
        ensure!(
            leader == own.name,
            "this command uses the cluster's backups: run it on {leader}, whose broker leads"
        );
    }
    let user = become_owner(config)?;
    let workspace = Workspace::create(config, &target)?;
    let matches = match parse(
        &words,
        &defaults(&words, config, &target, workspace.path())?,
    ) {
        Ok(matches) => matches,
        Err(usage) => {
            drop(workspace);
            usage.exit()
        }
    };
    reject_reserved(&matches)?;
    // These change the hosts.
    if matches!(words[0], "restore" | "certs" | "maintain")
        && !words.starts_with(&["certs", "status"])
        || matches!(words[..], ["volume", "move" | "convert", ..])
    {
        ensure_settled(&client, &target)?;
    }
    let revoked = Revoked {
        prefix: Binding::CREDENTIAL_PREFIX,
        except: match needs_store {
            true => client.credentials(&target.name)?,
            false => Vec::new(),
        },
    };
    let selection = BindingSelection::Cluster(target.name.clone(), None);
    let bindings = needs_store.then(|| client.bindings(&selection));
    let bindings = bindings.transpose()?.unwrap_or_default();
    let ordered = Ordered {
        bindings: bindings
            .into_iter()
            .map(|it| (it.credential, it.id))
            .collect(),
        generation: config.generation,
        target,
        ssh_config: workspace.ssh_config.clone(),
        state: workspace.state.clone(),
        revoked,
    };
    let command = Cli::from_arg_matches(&matches)?.command;
    let result = execute(command, Scope::Ordered(&ordered));
    // A binding that the broker takes for valid would return with a restore on new masters.
    if let (["credentials", "revoke", .., name], Ok(_)) = (&words[..], &result)
        && let Some(id) = ordered.bindings.get(*name)
    {
        let cluster = ordered.target.name.clone();
        client.unbind(&BindingSelection::Cluster(cluster, Some(id.clone())))?;
    }
    match (result, user) {
        (Err(error), Some(user)) if format!("{error:#}").contains("Permission denied (os") => {
            bail!(
                "{error:#}\nThe command runs as {user}: use a path that this user can access, or redirect standard output"
            )
        }
        (result, _) => result,
    }
}

/// The options that the broker's files provide, by their long names.
fn defaults(
    words: &[&str],
    config: &BrokerConfig,
    target: &Target,
    scratch: &Path,
) -> Result<Vec<(&'static str, PathBuf)>> {
    let mut defaults = vec![("identity", config.backups.key.clone())];
    // With passthrough, a kubeconfig trusts the cluster's own CA.
    if words[0] == "verify" || !service::parse(&target.file, target)?.edge.api.passthrough {
        defaults.extend(config.router_ca.clone().map(|it| ("ca", it)));
    }
    if words.starts_with(&["volume", "restore-points"]) {
        defaults.push(("directory", config.backups.directory.join(&target.name)));
    }
    if words.starts_with(&["backup", "create"]) {
        let file = scratch.join("recipients");
        fs::write(&file, Key::load(&config.backups.key)?.recipients())?;
        defaults.push(("recipients", file));
    }
    Ok(defaults)
}

/// Parses a command line, with those of `defaults` that its command has and does not override.
fn parse(words: &[&str], defaults: &[(&str, PathBuf)]) -> Result<ArgMatches, clap::Error> {
    let root = Cli::command()
        .args_override_self(true)
        .no_binary_name(true)
        .bin_name("provisioner fleet run CLUSTER");
    let (mut command, mut depth) = (&root, 0);
    while let Some(next) = words.get(depth).and_then(|it| command.find_subcommand(it)) {
        (command, depth) = (next, depth + 1);
    }
    let mut line = Vec::from_iter(words[..depth].iter().map(OsString::from));
    for (name, value) in defaults {
        if command
            .get_arguments()
            .any(|it| it.get_long() == Some(name))
        {
            line.extend([format!("--{name}").into(), value.into()]);
        }
    }
    line.extend(words[depth..].iter().map(OsString::from));
    root.try_get_matches_from(line)
}

fn reject_reserved(matches: &ArgMatches) -> Result<()> {
    for id in matches.ids().map(clap::Id::as_str) {
        ensure!(
            !RESERVED.contains(&id) || matches.value_source(id) != Some(ValueSource::CommandLine),
            "--{} does not apply to an ordered cluster, which has the broker's settings: omit it",
            id.replace('_', "-")
        );
    }
    matches
        .subcommand()
        .map_or(Ok(()), |(_, it)| reject_reserved(it))
}

fn ensure_settled(client: &Client, target: &Target) -> Result<()> {
    let name = &target.name;
    let operations = client.cluster(name)?.operations;
    let is_busy = operations
        .iter()
        .any(|it| it.state == OperationState::InProgress);
    ensure!(
        !is_busy && target.previous.is_none() && target.abandon.is_empty(),
        "the broker is changing {name}: try again when `provisioner fleet status {name}` shows that it is done"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<String> {
        let defaults = [
            ("identity", "broker.key".into()),
            ("ca", "router.pem".into()),
        ];
        let matches = parse(&Vec::from_iter(line.split(' ')), &defaults)?;
        reject_reserved(&matches)?;
        Ok(format!("{:?}", Cli::from_arg_matches(&matches)?))
    }

    #[test]
    fn the_brokers_files_are_defaults_and_its_cluster_file_cannot_be_replaced() {
        for (line, expected) in [
            ("status", "Status"),
            ("restore a.backup", "broker.key"),
            ("backup verify a.backup -i old.key", "old.key"),
            ("credentials create jane --expires 1d", "router.pem"),
        ] {
            assert!(parsed(line).unwrap().contains(expected), "{line}");
        }
        for line in [
            "status -f a",
            "credentials --file a list",
            "certs renew --bundle a",
            "restore a --abandon b",
        ] {
            assert!(
                parsed(line)
                    .unwrap_err()
                    .to_string()
                    .contains("does not apply"),
                "{line}"
            );
        }
    }
}
