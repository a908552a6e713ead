//! `provisioner certs`: how long certificates last, and new ones.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use daemon::files::Replacement;
use daemon::prometheus::{Kind, Page};
use daemon::timestamp::{date, from_unix_seconds};
use daemon::{output, table};

use super::scope::Scope;
use super::terminal::{agreed, approver};
use super::{ClusterArgs, FAILED, OK, exit_code};
use crate::model::plan::Approval;
use crate::operations::{self, Environment, Error, HostCertificate, Wanted};

/// The name and the help text of the expiry metric.
const METRIC: (&str, &str) = (
    "gatehouse_certificate_expiry_timestamp_seconds",
    "Expiry of a cluster's certificate as a Unix timestamp; 0 if it is missing or unusable.",
);

const EXAMPLES: &str = "\
Examples:
  provisioner certs status --metrics /var/lib/prometheus/node-exporter/acme-7.prom
      Export expiry times for alerts. Exits with 1 if a certificate needs attention.
  provisioner certs renew
      Renew all certificates. Works even after they have expired and the cluster is down.
  provisioner certs rotate-ca
      Step 1: trust new CAs as well as the old ones. Then restart the pods that use the API.
  provisioner certs rotate-ca --finish
      Step 2: sign with the new CAs, and remove the old ones.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct CertsArgs {
    #[command(subcommand)]
    command: CertsCommand,
}

#[derive(Debug, Subcommand)]
enum CertsCommand {
    /// Show when each certificate expires, and any problem with it
    Status(StatusArgs),
    /// Renew every certificate, each with a new key
    Renew(ChangeArgs),
    /// Rotate the CAs in two steps; restart pods between them
    RotateCa {
        /// Run the second step: sign with the new CAs, and remove the old ones
        #[arg(long)]
        finish: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Rotate the key that encrypts secrets in etcd, and re-encrypt them
    RotateEncryption(ChangeArgs),
    /// Rotate the key that signs service account tokens, in two steps an hour apart
    RotateServiceAccountKey {
        /// Run the second step: reject all tokens of the old key, also those in kubeconfigs
        #[arg(long)]
        finish: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs<F: Args = ClusterArgs> {
    #[command(flatten)]
    cluster: F,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Write the expiry times to this file, for the textfile collector of the Prometheus node exporter
    #[arg(long, value_name = "FILE")]
    metrics: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct ChangeArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(super) fn run(args: &CertsArgs, scope: Scope<'_>) -> Result<u8> {
    match &args.command {
        CertsCommand::Status(args) => status(
            args,
            &args.cluster.wanted(scope)?,
            &args.cluster.spec.environment(scope)?,
        ),
        CertsCommand::Renew(change) => {
            let question = "Every component restarts, one master at a time.";
            change.ask_and_run(scope, question, operations::renew)
        }
        CertsCommand::RotateCa {
            finish: false,
            change,
        } => {
            let question = "Every component restarts, one master at a time, to trust the new CAs as well as \
                 the old ones.";
            let end = change.ask_and_run(scope, question, operations::start_ca_rotation)?;
            if end == OK {
                output::complain(&format!(
                    "The new CAs are trusted, but sign nothing yet. Restart the pods that use \
                     the Kubernetes API, then run:\n  {}\n",
                    scope.target().command("certs rotate-ca --finish")
                ));
            }
            Ok(end)
        }
        CertsCommand::RotateCa {
            finish: true,
            change,
        } => change.run(scope, operations::finish_ca_rotation),
        CertsCommand::RotateServiceAccountKey {
            finish: false,
            change,
        } => {
            let question = "The API servers restart twice, one master at a time.";
            let end =
                change.ask_and_run(scope, question, operations::start_service_account_rotation)?;
            if end == OK {
                output::complain(&format!(
                    "A new key signs tokens. Pods get new ones within an hour, or when they restart. Replace the kubeconfigs \
                     and token Secrets that are still needed, then run:\n  {}\n",
                    scope
                        .target()
                        .command("certs rotate-service-account-key --finish")
                ));
            }
            Ok(end)
        }
        CertsCommand::RotateServiceAccountKey {
            finish: true,
            change,
        } => {
            let question = "Every token from before the first step stops working: those of kubeconfigs, and of pods that have not renewed theirs.";
            change.ask_and_run(scope, question, operations::finish_service_account_rotation)
        }
        CertsCommand::RotateEncryption(change) => {
            let question = "The API servers restart three times, one master at a time.";
            change.ask_and_run(scope, question, operations::rotate_encryption)
        }
    }
}

type Operation = fn(&Wanted, &Environment<'_>) -> Result<(), Error>;

impl ChangeArgs {
    fn ask_and_run(&self, scope: Scope<'_>, question: &str, operation: Operation) -> Result<u8> {
        if !self.yes && !agreed(question)? {
            return Ok(FAILED);
        }
        self.run(scope, operation)
    }

    fn run(&self, scope: Scope<'_>, operation: Operation) -> Result<u8> {
        let wanted = self.cluster.wanted(scope)?;
        let mut environment = self.cluster.spec.interruptible(scope, true)?;
        environment.approve =
            approver(scope, &wanted.spec, Approval::of_harmless_steps(), self.yes);
        exit_code(operation(&wanted, &environment))
    }
}

pub(crate) fn status(
    args: &StatusArgs<impl Args>,
    wanted: &Wanted,
    environment: &Environment<'_>,
) -> Result<u8> {
    let status = operations::certificate_status(wanted, environment)?;
    let (held, unreachable) = (status.certificates, status.unreachable);
    if let Some(file) = &args.metrics {
        write(file, &metrics(&wanted.spec.name, &held))
            .with_context(|| file.display().to_string())?;
    }
    if args.json {
        output::print(&(serde_json::to_string_pretty(&held)? + "\n"))?;
    } else {
        output::print(&shown(&held))?;
    }
    for (host, reason) in &unreachable {
        output::complain(&format!("{host} is unreachable: {reason}\n"));
    }
    let well = unreachable.is_empty() && held.iter().all(|it| it.problem.is_none());
    Ok(if well { OK } else { FAILED })
}

fn shown(held: &[HostCertificate]) -> String {
    let day = |seconds: i64| date(from_unix_seconds(seconds));
    let rows = held.iter().map(|it| {
        [
            it.host.clone(),
            it.path.clone(),
            it.ends.map_or_else(|| "-".to_owned(), day),
            it.problem.clone().unwrap_or_else(|| "ok".to_owned()),
        ]
    });
    table::table(["HOST", "CERTIFICATE", "EXPIRES", "STATE"], rows)
}

fn metrics(cluster: &str, held: &[HostCertificate]) -> String {
    let mut page = Page::default();
    let (name, help) = METRIC;
    page.family(name, Kind::Gauge, help);
    for it in held {
        let labels = [("cluster", cluster), ("host", &it.host), ("path", &it.path)];
        page.sample(&labels, it.ends.unwrap_or(0));
    }
    page.finish()
}

fn write(file: &Path, text: &str) -> Result<()> {
    let mut new = Replacement::begin(file, 0o644)?;
    new.write_all(text.as_bytes())?;
    Ok(new.finish()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_is_reported_as_json_and_as_a_metric() {
        let held = [HostCertificate {
            host: "m1".to_owned(),
            path: "/ca.crt".to_owned(),
            ends: Some(1234),
            ..HostCertificate::default()
        }];
        let json = serde_json::to_value(&held[0]).unwrap();
        assert_eq!(json["expires"], 1234);
        let (text, path) = (metrics("acme", &held), &held[0].path);
        let name = "gatehouse_certificate_expiry_timestamp_seconds";
        let lines = format!(
            "# TYPE {name} gauge\n{name}{{cluster=\"acme\",host=\"m1\",path=\"{path}\"}} 1234\n"
        );
        assert!(text.contains(&lines), "{text}");
    }
}
