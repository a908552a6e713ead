//! `provisioner verify`: proves that a live cluster works.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use daemon::{output, table};
use serde_json::json;

use super::scope::Scope;
use super::{ClusterArgs, FAILED, OK};
use crate::operations::{self, Check, Outcome, VerifyOptions};

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Router to test through; default: the address that the API's name resolves to, or else the routers in the cluster file
    #[arg(long, value_name = "ADDRESS[:PORT]", value_parser = address)]
    router: Option<SocketAddr>,
    /// PEM file of the CA of the router's certificate, trusted in addition to the system's; default: `registry.ca`
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &VerifyArgs, scope: Scope<'_>) -> Result<u8> {
    let wanted = args.cluster.wanted(scope)?;
    let mut environment = args.cluster.spec.interruptible(scope, false)?;
    if args.json {
        environment.events = Box::new(|_| {});
    }
    let options = VerifyOptions {
        router: args.router,
        ca: args.ca.as_deref(),
    };
    let checks = operations::verify(&wanted, options, &environment)?;
    let passed = checks.iter().all(|it| it.result != Outcome::Failed);
    output::print(&match args.json {
        true => format!("{:#}\n", json!({"passed": passed, "checks": checks})),
        false => table::table(["CHECK", "RESULT", "DETAIL"], checks.iter().map(row)),
    })?;
    Ok(if passed { OK } else { FAILED })
}

fn row(check: &Check) -> [String; 3] {
    let result = match check.result {
        Outcome::Passed => "passed",
        Outcome::Failed => "FAILED",
        Outcome::Skipped => "skipped",
    };
    [check.name, result, &check.detail].map(str::to_owned)
}

fn address(text: &str) -> Result<SocketAddr, config::error::InvalidValue> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(SocketAddr::new(address, 443)),
        Err(_) => config::net::parse_socket_address(text),
    }
}
